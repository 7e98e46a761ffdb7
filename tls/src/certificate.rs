//! The fields of a certificate that `webpki` does not show: its times, its addresses and what it may be used for (RFC 5280, 4.1 and 4.2).

use std::net::IpAddr;

use yasna::tags::TAG_UTCTIME;
use yasna::{ASN1Error, ASN1ErrorKind, ASN1Result, BERReader, Tag};

const KEY_USAGE: [u64; 4] = [2, 5, 29, 15];
const ALTERNATIVE_NAMES: [u64; 4] = [2, 5, 29, 17];
const BASIC_CONSTRAINTS: [u64; 4] = [2, 5, 29, 19];
const EXTENDED_KEY_USAGE: [u64; 4] = [2, 5, 29, 37];
const ANY_PURPOSE: [u64; 5] = [2, 5, 29, 37, 0];
const SERVER_AUTH: [u64; 9] = [1, 3, 6, 1, 5, 5, 7, 3, 1];
/// The extensions below 2.5.29 that Go supports, and so allows to be critical.
const KNOWN_EXTENSIONS: [u64; 12] = [14, 15, 17, 19, 30, 31, 32, 33, 35, 36, 37, 54];
/// `keyCertSign` in the first byte of the key usage.
const SIGNS_CERTIFICATES: u8 = 0b100;

/// The fields of a certificate, unverified.
#[derive(Debug, Default)]
pub struct Fields {
    /// The range of `tbsCertificate`, the signed part, in the DER.
    pub signed: std::ops::Range<usize>,
    /// Seconds since 1970.
    pub not_before: i64,
    pub not_after: i64,
    /// Distinguished names, in DER.
    pub issuer: Vec<u8>,
    pub subject: Vec<u8>,
    /// The IP addresses among the subject alternative names.
    pub addresses: Vec<IpAddr>,
    /// The offset of the `CA:TRUE` byte in the DER.
    pub authority_flag: Option<usize>,
    /// How many intermediate certificates may follow below it.
    pub path_length: Option<u64>,
    pub has_unknown_critical_extension: bool,
    has_version_3: bool,
    key_usage_forbids_signing: bool,
    purposes_exclude_servers: bool,
}

impl Fields {
    /// Fails if `der` is not an X.509 certificate.
    pub fn read(der: &[u8]) -> ASN1Result<Fields> {
        let mut fields = Fields::default();
        yasna::parse_der(der, |certificate| {
            certificate.read_sequence(|parts| {
                let ((), signed) = parts.next().read_with_buffer(|signed| fields.read_signed(signed, der))?;
                fields.signed = end_in(der, signed) - signed.len()..end_in(der, signed);
                // The algorithm and the signature.
                parts.next().read_der().and(parts.next().read_der())
            })
        })?;
        Ok(fields)
    }

    /// A version 1 certificate has no basic constraints, and counts as a CA.
    pub fn may_sign_certificates(&self) -> bool {
        (self.authority_flag.is_some() || !self.has_version_3) && !self.key_usage_forbids_signing
    }

    pub fn is_for_servers(&self) -> bool {
        !self.purposes_exclude_servers
    }

    fn read_signed(&mut self, signed: BERReader<'_, '_>, der: &[u8]) -> ASN1Result<()> {
        signed.read_sequence(|parts| {
            let version = parts.read_optional(|version| version.read_tagged(Tag::context(0), |number| number.read_u8()))?;
            self.has_version_3 = version >= Some(2);
            // Serial number and algorithm.
            (0..2).try_for_each(|_| parts.next().read_der().map(drop))?;
            self.issuer = parts.next().read_der()?;
            (self.not_before, self.not_after) = parts.next().read_sequence(|times| Ok((time(times.next())?, time(times.next())?)))?;
            self.subject = parts.next().read_der()?;
            // The key, and the two unique ids that hardly any certificate has.
            while let Ok(tag) = parts.next().lookahead_tag() {
                if tag == Tag::context(3) {
                    return parts.next().read_tagged(tag, |all| all.read_sequence_of(|extension| self.read_extension(extension, der)));
                }
                parts.next().read_der()?;
            }
            Ok(())
        })
    }

    fn read_extension(&mut self, extension: BERReader<'_, '_>, der: &[u8]) -> ASN1Result<()> {
        let (id, critical, (value, as_written)) = extension.read_sequence(|parts| {
            let id = parts.next().read_der()?;
            let critical = parts.read_optional(|critical| critical.read_bool())?;
            Ok((id, critical, parts.next().read_with_buffer(|value| value.read_bytes())?))
        })?;
        // An id with numbers beyond 64 bits is valid, but not a known extension.
        let id = yasna::parse_der(&id, |id| id.read_oid()).map(|id| id.components().clone()).unwrap_or_default();
        let is_known = matches!(id[..], [2, 5, 29, number] if KNOWN_EXTENSIONS.contains(&number));
        self.has_unknown_critical_extension |= critical == Some(true) && !is_known;
        if id == KEY_USAGE {
            let (bits, _) = yasna::parse_ber(&value, |usage| usage.read_bitvec_bytes())?;
            self.key_usage_forbids_signing = bits.first().is_some_and(|first| first & SIGNS_CERTIFICATES == 0);
        } else if id == EXTENDED_KEY_USAGE {
            let purposes = yasna::parse_der(&value, |all| all.collect_sequence_of(|purpose| purpose.read_oid()))?;
            let has = |wanted: &[u64]| purposes.iter().any(|purpose| purpose.components() == wanted);
            self.purposes_exclude_servers = !purposes.is_empty() && !has(&SERVER_AUTH) && !has(&ANY_PURPOSE);
        } else if id == ALTERNATIVE_NAMES {
            // `webpki` validates the names.
            let names = yasna::parse_der(&value, |all| all.collect_sequence_of(|name| name.read_tagged_der())).unwrap_or_default();
            let address =
                |bytes: &[u8]| <[u8; 4]>::try_from(bytes).map(IpAddr::from).or(<[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok();
            self.addresses = names.iter().filter(|name| name.tag() == Tag::context(7)).filter_map(|name| address(name.value())).collect();
        } else if id == BASIC_CONSTRAINTS {
            let value_begins = end_in(der, as_written) - value.len();
            yasna::parse_der(&value, |constraints| {
                constraints.read_sequence(|parts| {
                    if let Some((true, flag)) = parts.read_optional(|flag| flag.read_with_buffer(|flag| flag.read_bool()))? {
                        self.authority_flag = Some(value_begins + end_in(&value, flag) - 1);
                    }
                    self.path_length = parts.read_optional(|length| length.read_u64())?;
                    Ok(())
                })
            })?;
        }
        Ok(())
    }
}

/// Takes only the forms that RFC 5280, 4.1.2.5 allows: whole seconds in UTC.
fn time(reader: BERReader<'_, '_>) -> ASN1Result<i64> {
    let der = reader.read_der()?;
    let is_plain = matches!(&der[..], [_, 13 | 15, digits @ .., b'0'..=b'5', b'0'..=b'9', b'Z'] if digits.iter().all(u8::is_ascii_digit));
    if !is_plain {
        return Err(ASN1Error::new(ASN1ErrorKind::Invalid));
    }
    yasna::parse_der(&der, |reader| {
        Ok(match reader.lookahead_tag()? {
            TAG_UTCTIME => reader.read_utctime()?.datetime().unix_timestamp(),
            _ => reader.read_generalized_time()?.datetime().unix_timestamp(),
        })
    })
}

/// The offset in `whole` at which its subslice `part` ends.
fn end_in(whole: &[u8], part: &[u8]) -> usize {
    part.as_ptr_range().end.addr() - whole.as_ptr().addr()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_whole_seconds_in_utc() {
        let read = |tag: u8, text: &str| yasna::parse_der(&[&[tag, text.len() as u8], text.as_bytes()].concat(), time).ok();
        assert_eq!([read(23, "231114221320Z"), read(24, "20231114221320Z")], [Some(1_700_000_000); 2]);
        assert_eq!([read(24, "20231114221320.5Z"), read(24, "20231114231320+0100")], [None; 2]);
    }
}
