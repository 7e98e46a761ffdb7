//! Creates a certificate authority for a cluster, and issues certificates from it.

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    SerialNumber, date_time_ymd,
};

use crate::certificate::Fields;
use crate::material;

/// Certificates are valid from a day ago, because clocks differ, and for ten years.
const BACKDATED: Duration = Duration::from_secs(86_400);
const LIFETIME: Duration = Duration::from_secs(10 * 365 * 86_400);

/// A certificate and its private key, both PEM.
pub struct Issued {
    pub certificate: String,
    pub key: String,
}

/// Signs certificates with its key.
pub struct Authority {
    name: String,
    issuer: Issuer<'static, KeyPair>,
    now: Duration,
}

impl Authority {
    /// Creates an authority, and returns it with its certificate and key. `now` is the time since the Unix epoch.
    pub fn create(name: &str, now: Duration) -> Result<(Authority, Issued), String> {
        let key = KeyPair::generate().map_err(fault)?;
        let parameters = authority(name, now)?;
        let certificate = parameters.self_signed(&key).map_err(fault)?.pem();
        let issued = Issued { certificate, key: key.serialize_pem() };
        Ok((Authority { name: name.to_owned(), issuer: Issuer::new(parameters, key), now }, issued))
    }

    /// Opens an authority that was created under this name, from its PEM key.
    pub fn open(name: &str, key: &str, now: Duration) -> Result<Authority, String> {
        let key = KeyPair::from_pem(key).map_err(|_| "holds no private key in PEM (-----BEGIN PRIVATE KEY-----)".to_owned())?;
        Ok(Authority { name: name.to_owned(), issuer: Issuer::new(authority(name, now)?, key), now })
    }

    /// A new certificate of the authority itself, in PEM. Name and key are unchanged, so issued certificates verify against both the old
    /// and the new one.
    pub fn renewed(&self) -> Result<String, String> {
        let mut parameters = authority(&self.name, self.now)?;
        // The default serial number is derived from the key, but must be unique per issuer (RFC 5280, 4.1.2.2).
        parameters.serial_number = Some(SerialNumber::from(self.now.as_millis() as u64));
        Ok(parameters.self_signed(self.issuer.key()).map_err(fault)?.pem())
    }

    /// Issues a certificate for these DNS names and IP addresses, valid for servers and clients.
    pub fn issue(&self, name: &str, subjects: Vec<String>) -> Result<Issued, String> {
        let key = KeyPair::generate().map_err(fault)?;
        let mut parameters = CertificateParams::new(subjects).map_err(fault)?;
        parameters.distinguished_name = common_name(name);
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        parameters.use_authority_key_identifier_extension = true;
        set_validity(&mut parameters, self.now);
        let certificate = parameters.signed_by(&key, &self.issuer).map_err(fault)?.pem();
        Ok(Issued { certificate, key: key.serialize_pem() })
    }
}

/// The DNS names and IP addresses of a certificate in PEM, as [`Authority::issue`] takes them. Fails if `pem` has no valid certificate.
pub fn subjects(pem: &str) -> Result<Vec<String>, String> {
    let chain = material::chain(pem.as_bytes())?;
    let fields = Fields::read(&chain[0]).map_err(|error| format!("not a usable certificate: {error}"))?;
    Ok(material::names(&chain[0])?.into_iter().chain(fields.addresses.iter().map(ToString::to_string)).collect())
}

fn authority(name: &str, now: Duration) -> Result<CertificateParams, String> {
    let mut parameters = CertificateParams::new(Vec::<String>::new()).map_err(fault)?;
    parameters.distinguished_name = common_name(name);
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    set_validity(&mut parameters, now);
    Ok(parameters)
}

fn set_validity(parameters: &mut CertificateParams, now: Duration) {
    parameters.not_before = date_time_ymd(1970, 1, 1) + now.saturating_sub(BACKDATED);
    parameters.not_after = date_time_ymd(1970, 1, 1) + now + LIFETIME;
}

fn common_name(name: &str) -> DistinguishedName {
    let mut names = DistinguishedName::new();
    names.push(DnType::CommonName, name);
    names
}

fn fault(error: rcgen::Error) -> String {
    error.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{NodeTls, node_name};

    #[test]
    fn an_authority_goes_on_from_its_key() {
        let now = Duration::from_secs(1_797_000_000);
        let (_, kept) = Authority::create("nodes of a test", now).expect("created");
        let again = Authority::open("nodes of a test", &kept.key, now).expect("its key");
        let issued = again.issue("node 3", vec![node_name(3), "10.0.0.3".to_owned()]).expect("issued");
        let folder = tempfile::tempdir().expect("folder");
        let write = |name: &str, text: &str| {
            let path = folder.path().join(name);
            std::fs::write(&path, text).expect("written");
            path
        };
        let (ca, certificate, key) = (write("ca", &kept.certificate), write("pem", &issued.certificate), write("key", &issued.key));
        let node = NodeTls::open(ca, certificate, key).expect("usable");
        assert!(node.claim(3).is_ok() && Authority::open("x", "y", now).is_err());
        assert_eq!(subjects(&issued.certificate), Ok(vec![node_name(3), "10.0.0.3".to_owned()]));
    }

    #[test]
    fn of_several_authorities_the_newest_certificate_of_the_issuer_counts() {
        let at = |years: u64| Duration::from_secs(1_797_000_000 + years * 365 * 86_400);
        let end = |years: u64| Some((at(years) + LIFETIME).as_secs() as i64);
        let (first, kept) = Authority::create("own", at(0)).expect("created");
        let renewed = Authority::open("own", &kept.key, at(2)).and_then(|again| again.renewed()).expect("renewed");
        let (_, other) = Authority::create("other", at(5)).expect("created");
        let chain = |pem: &str| material::chain(pem.as_bytes()).expect("PEM");
        let issued = chain(&first.issue("node", vec![node_name(1)]).expect("issued").certificate);
        let expiry = |authorities: &[&str]| crate::Expiry::of(&issued, &chain(&authorities.concat()));
        assert_eq!(expiry(&[&kept.certificate, &other.certificate]), crate::Expiry { certificate: end(0), authority: end(0) });
        assert_eq!(expiry(&[&kept.certificate, &other.certificate, &renewed]).authority, end(2));
        assert_eq!(expiry(&[&other.certificate]).authority, end(5));
    }
}
