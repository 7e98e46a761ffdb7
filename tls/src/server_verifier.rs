//! Decides whether a server's certificate is trusted, as Go's `crypto/x509` does: users bring certificates that work with Prometheus.
//!
//! `webpki` builds the chain and checks signatures, names and name constraints. It is made for the public web, and differs from Go:
//!
//! | | `webpki` alone | Go, and here |
//! |---|---|---|
//! | the server's certificate is itself in `ca_file` | rejected | trusted; name, times and purpose are still checked |
//! | the server's certificate says `CA:TRUE`, as all of `openssl req -x509` do | rejected | allowed |
//! | the purpose is `anyExtendedKeyUsage` | rejected | allowed |
//! | the authority has expired, is not for servers, allows fewer intermediates, or has an unknown critical extension | trusted | rejected |
//! | the issuer is a `CA:FALSE` in `ca_file`, or its key usage lacks `keyCertSign` | trusted | rejected |

use std::cell::Cell;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, ServerName, SignatureVerificationAlgorithm, TrustAnchor, UnixTime,
};
use rustls::{CertificateError, DigitallySignedStruct, Error, OtherError, SignatureScheme};
use webpki::{EndEntityCert, ExtendedKeyUsageValidator, KeyPurposeIdIter, VerifiedPath};

use crate::certificate::Fields;
use crate::material;

/// Why a server's certificate is not trusted, and what to change.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Untrusted(String);

/// Trusts the certificates that it was given, and those that they have signed.
#[derive(Debug)]
pub struct ServerVerifier {
    trusted: Vec<(CertificateDer<'static>, Fields)>,
    /// The trust anchors of `trusted`, in the same order.
    anchors: Vec<TrustAnchor<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerVerifier {
    /// Leaves out certificates that cannot be read.
    pub fn new(certificates: Vec<CertificateDer<'static>>) -> ServerVerifier {
        let usable = certificates.into_iter().filter_map(|der| {
            let (fields, anchor) = (Fields::read(&der).ok()?, webpki::anchor_from_trusted_cert(&der).ok()?.to_owned());
            Some(((der, fields), anchor))
        });
        let (trusted, anchors) = usable.unzip();
        ServerVerifier { trusted, anchors, algorithms: material::provider().signature_verification_algorithms }
    }

    pub fn trusts_nothing(&self) -> bool {
        self.trusted.is_empty()
    }

    fn verify(&self, der: &CertificateDer<'_>, others: &[CertificateDer<'_>], name: &ServerName<'_>, now: UnixTime) -> Result<(), String> {
        check_name(&EndEntityCert::try_from(der).map_err(in_words)?, name)?;
        let fields = Fields::read(der).map_err(|_| "it cannot be read")?;
        check_use(&fields, now).map_err(|problem| format!("it {problem}"))?;
        if self.trusted.iter().any(|(trusted, _)| trusted == der) { Ok(()) } else { self.verify_chain(der, &fields, others, now) }
    }

    /// `webpki` has no option to allow `CA:TRUE` for a server. So it gets a copy with `CA:FALSE`, and the issuer's signature is
    /// checked against the original.
    fn verify_chain(&self, der: &[u8], fields: &Fields, others: &[CertificateDer<'_>], now: UnixTime) -> Result<(), String> {
        let mut copy = der.to_vec();
        if let Some(flag) = fields.authority_flag {
            copy[flag] = 0;
        }
        let (shown, signed) = (&copy[fields.signed.clone()], &der[fields.signed.clone()]);
        let algorithms: Vec<_> = self.algorithms.all.iter().map(|&algorithm| OfOriginal { algorithm, shown, signed }).collect();
        let algorithms: Vec<_> = algorithms.iter().map(|algorithm| algorithm as &dyn SignatureVerificationAlgorithm).collect();
        let copy = CertificateDer::from(&copy[..]);
        let server = EndEntityCert::try_from(&copy).map_err(in_words)?;
        let refusal = Cell::new(None);
        // After an error here, `webpki` tries other chains.
        let check_path = |path: &VerifiedPath<'_>| {
            self.check_issuers(path, now).map_err(|problem| {
                refusal.set(Some(format!("an authority that signed it {problem}")));
                webpki::Error::UnknownIssuer
            })
        };
        let chain = server.verify_for_usage(&algorithms, &self.anchors, others, now, CheckedByFields, None, Some(&check_path));
        chain.map(drop).map_err(|error| refusal.take().unwrap_or_else(|| in_words(error)))
    }

    fn check_issuers(&self, path: &VerifiedPath<'_>, now: UnixTime) -> Result<(), &'static str> {
        let between: Result<Vec<Fields>, _> = path.intermediate_certificates().map(|issuer| Fields::read(&issuer.der())).collect();
        let between = between.map_err(|_| "cannot be read")?;
        let root = self.anchors.iter().position(|anchor| std::ptr::eq(anchor, path.anchor())).ok_or("is unknown")?;
        for (below, issuer) in (0..).zip(between.iter().chain([&self.trusted[root].1])) {
            check_use(issuer, now)?;
            if !issuer.may_sign_certificates() {
                return Err("may not sign certificates (it needs CA:TRUE and keyCertSign)");
            }
            if issuer.path_length.is_some_and(|allowed| below > allowed) {
                return Err("allows fewer intermediate certificates (pathlen)");
            }
        }
        Ok(())
    }
}

fn check_name(server: &EndEntityCert<'_>, name: &ServerName<'_>) -> Result<(), String> {
    server.verify_is_valid_for_subject_name(name).map_err(|_| {
        let names: Vec<&str> = server.valid_dns_names().take(5).collect();
        let cure = match names.is_empty() {
            true => "put the name into its subjectAltName; the Common Name does not count".to_owned(),
            false => format!("set tls_config.server_name to a name that it has: {}", names.join(", ")),
        };
        format!("it is not valid for {}; {cure}", name.to_str())
    })
}

/// The checks that apply to every certificate of a chain.
fn check_use(fields: &Fields, now: UnixTime) -> Result<(), &'static str> {
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now > fields.not_after {
        return Err("has expired; renew it");
    }
    if now < fields.not_before {
        return Err("is not valid yet; compare the clocks");
    }
    if fields.has_unknown_critical_extension {
        return Err("has a critical extension that is not known");
    }
    if fields.is_for_servers() { Ok(()) } else { Err("is not for servers (its extendedKeyUsage lacks serverAuth)") }
}

fn in_words(error: webpki::Error) -> String {
    match error {
        webpki::Error::UnknownIssuer => "it is signed by an unknown authority; give that, or the certificate itself, as tls_config.ca_file",
        webpki::Error::InvalidSignatureForPublicKey => "its signature does not fit its authority's key, or that is RSA below 2048 bits",
        webpki::Error::UnsupportedCertVersion => "it is of version 1, which has no subjectAltName; issue one that has",
        webpki::Error::UnsupportedCriticalExtension => "it has a critical extension that is not supported; issue it without critical",
        webpki::Error::NameConstraintViolation => "its authority may not sign for its names (nameConstraints)",
        webpki::Error::CertExpired { .. } => "an authority that signed it has expired; renew it",
        webpki::Error::UnsupportedSignatureAlgorithmContext(_) | webpki::Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => {
            "its signature is of a kind that is not supported; use RSA, P-256, P-384 or Ed25519, and neither SHA-1 nor ECDSA with SHA-512"
        }
        other => return other.to_string(),
    }
    .to_owned()
}

/// Leaves the purposes of certificates to [`check_use`].
struct CheckedByFields;

impl ExtendedKeyUsageValidator for CheckedByFields {
    fn validate(&self, mut purposes: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        purposes.try_for_each(|purpose| purpose.map(drop))
    }
}

/// Verifies signatures, substituting the original (`signed`) when the message is the modified copy (`shown`).
#[derive(Debug)]
struct OfOriginal<'a> {
    algorithm: &'a dyn SignatureVerificationAlgorithm,
    shown: &'a [u8],
    signed: &'a [u8],
}

impl SignatureVerificationAlgorithm for OfOriginal<'_> {
    fn verify_signature(&self, public_key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        self.algorithm.verify_signature(public_key, if message == self.shown { self.signed } else { message }, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}

type Signed = Result<HandshakeSignatureValid, Error>;

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        server: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let refused = |problem| CertificateError::Other(OtherError(std::sync::Arc::new(Untrusted(problem))));
        self.verify(server, others, name, now).map_err(refused)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(&self, message: &[u8], server: &CertificateDer<'_>, signature: &DigitallySignedStruct) -> Signed {
        rustls::crypto::verify_tls12_signature(message, server, signature, &self.algorithms)
    }

    fn verify_tls13_signature(&self, message: &[u8], server: &CertificateDer<'_>, signature: &DigitallySignedStruct) -> Signed {
        rustls::crypto::verify_tls13_signature(message, server, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// `insecure_skip_verify`. A signature by an unverified key proves nothing, so it is not checked either. This lets devices with short keys
/// and old certificates work.
#[derive(Debug)]
pub struct NoVerifier;

impl ServerCertVerifier for NoVerifier {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(&self, _: &[u8], _: &CertificateDer<'_>, _: &DigitallySignedStruct) -> Signed {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(&self, _: &[u8], _: &CertificateDer<'_>, _: &DigitallySignedStruct) -> Signed {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let mut schemes = material::provider().signature_verification_algorithms.supported_schemes();
        schemes.extend([SignatureScheme::ECDSA_NISTP521_SHA512, SignatureScheme::RSA_PKCS1_SHA1, SignatureScheme::ECDSA_SHA1_Legacy]);
        schemes
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, Issuer, KeyPair};

    use super::*;

    struct CachedVerifier {
        der: CertificateDer<'static>,
        issuer: Issuer<'static, KeyPair>,
    }

    type Change = fn(&mut CertificateParams);
    const AS_IT_IS: Change = |_| {};
    const EXPIRED: Change = |params| params.not_after = rcgen::date_time_ymd(2001, 1, 1);
    const TOO_EARLY: Change = |params| params.not_before = rcgen::date_time_ymd(3001, 1, 1);
    const NO_AUTHORITY: Change = |params| params.is_ca = IsCa::ExplicitNoCa;
    const FOR_CLIENTS: Change = |params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    const NO_SIGNING: Change = |params| params.key_usages = vec![rcgen::KeyUsagePurpose::DigitalSignature];

    /// With `CA:TRUE`, as `openssl req -x509` makes it.
    fn make(name: &str, issuer: Option<&CachedVerifier>, change: Change) -> CachedVerifier {
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        change(&mut params);
        let key = KeyPair::generate().unwrap();
        let certificate = issuer.map_or_else(|| params.self_signed(&key), |issuer| params.signed_by(&key, &issuer.issuer));
        CachedVerifier { der: certificate.unwrap().der().clone(), issuer: Issuer::new(params, key) }
    }

    /// The error for a chain for the name `app.test`; empty if there is none.
    fn refusal(trusted: &CachedVerifier, chain: &[&CachedVerifier]) -> String {
        let others: Vec<_> = chain[1..].iter().map(|made| made.der.clone()).collect();
        let verifier = ServerVerifier::new(vec![make("unrelated", None, AS_IT_IS).der, trusted.der.clone()]);
        verifier.verify(&chain[0].der, &others, &"app.test".try_into().unwrap(), UnixTime::now()).err().unwrap_or_default()
    }

    #[track_caller]
    fn expect(found: &str, words: &str) {
        assert!(found.contains(words) && found.is_empty() == words.is_empty(), "{found:?}, expected {words:?}");
    }

    #[test]
    fn a_server_is_checked_the_same_whether_it_or_its_authority_is_trusted() {
        let root = make("root", None, AS_IT_IS);
        let any_purpose: Change = |params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::Any];
        for (name, change, words) in [
            ("app.test", AS_IT_IS, ""),
            ("app.test", NO_AUTHORITY, ""),
            ("app.test", any_purpose, ""),
            ("other.test", AS_IT_IS, "not valid for app.test; set tls_config.server_name to a name that it has: other.test"),
            ("app.test", |params| params.subject_alt_names.clear(), "Common Name does not count"),
            ("app.test", EXPIRED, "it has expired"),
            ("app.test", TOO_EARLY, "not valid yet"),
            ("app.test", FOR_CLIENTS, "not for servers"),
        ] {
            let (self_signed, signed) = (make(name, None, change), make(name, Some(&root), change));
            for (trusted, server) in [(&self_signed, &self_signed), (&signed, &signed), (&root, &signed)] {
                expect(&refusal(trusted, &[server]), words);
            }
        }
    }

    #[test]
    fn the_same_names_with_another_key_are_refused() {
        let (root, false_root) = (make("root", None, AS_IT_IS), make("root", None, AS_IT_IS));
        expect(&refusal(&root, &[&make("app.test", Some(&false_root), AS_IT_IS), &false_root]), "does not fit");
        expect(&refusal(&make("app.test", None, AS_IT_IS), &[&make("app.test", None, AS_IT_IS)]), "does not fit");
        expect(&refusal(&root, &[&make("app.test", None, AS_IT_IS), &root]), "unknown authority");
    }

    #[test]
    fn no_byte_of_a_certificate_can_be_changed() {
        let root = make("root", None, AS_IT_IS);
        let (server, verifier) = (make("app.test", Some(&root), AS_IT_IS), ServerVerifier::new(vec![root.der.clone()]));
        for (place, mask) in (0..server.der.len()).flat_map(|place| [(place, 1), (place, 0xff)]) {
            let mut changed = server.der.to_vec();
            changed[place] ^= mask;
            assert!(verifier.verify(&changed.into(), &[], &"app.test".try_into().unwrap(), UnixTime::now()).is_err(), "byte {place}");
        }
    }

    #[test]
    fn every_authority_of_a_chain_must_be_fit_to_sign() {
        let only_elsewhere: Change = |params| {
            let permitted_subtrees = vec![GeneralSubtree::DnsName("other.test".to_owned())];
            params.name_constraints = Some(rcgen::NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() });
        };
        let unknown_extension: Change = |params| {
            params.custom_extensions = vec![rcgen::CustomExtension::from_oid_content(&[1, 2, 3], vec![5, 0])];
            params.custom_extensions[0].set_criticality(true);
        };
        let refusal_with = |of_root, of_middle| {
            let root = make("root", None, of_root);
            let middle = make("other.test", Some(&root), of_middle);
            refusal(&root, &[&make("app.test", Some(&middle), AS_IT_IS), &middle])
        };
        expect(&refusal_with(AS_IT_IS, AS_IT_IS), "");
        expect(&refusal_with(|params| params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0)), AS_IT_IS), "pathlen");
        for (number, change) in
            [EXPIRED, TOO_EARLY, NO_AUTHORITY, FOR_CLIENTS, NO_SIGNING, only_elsewhere, unknown_extension].into_iter().enumerate()
        {
            assert!(!refusal_with(change, AS_IT_IS).is_empty() && !refusal_with(AS_IT_IS, change).is_empty(), "change {number}");
        }
    }
}
