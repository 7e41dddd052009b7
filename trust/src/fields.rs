//! Reads the fields of a trusted certificate, and applies their rules.
//!
//! Authorities in use break RFC 5280 in many ways that OpenSSL and Java tolerate. The parser therefore accepts BER,
//! which the `der` crate does not, and decodes a field only when a rule needs it. It sees only the certificates of a
//! trust file, and none from a peer.

use std::ops::RangeInclusive;
use std::time::Duration;

use der::DateTime;
use rustls::CertificateError;
use rustls::pki_types::{TrustAnchor, UnixTime};

use crate::ber::{self, Malformed, Reader};
use crate::issuers::Issuer;

// The tags of the optional signed fields.
const VERSION: u8 = 0xa0;
const ISSUER_UNIQUE_ID: u8 = 0x81;
const SUBJECT_UNIQUE_ID: u8 = 0x82;
const EXTENSIONS: u8 = 0xa3;

// The tags within name constraints.
const PERMITTED_SUBTREES: u8 = 0xa0;
const EXCLUDED_SUBTREES: u8 = 0xa1;
const DIRECTORY_NAME: u8 = 0xa4;

// The tags within policy constraints.
const REQUIRE_EXPLICIT_POLICY: u8 = 0x80;
const INHIBIT_POLICY_MAPPING: u8 = 0x81;

// Object identifiers stay encoded, because those of other extensions can have arcs that no integer type holds.
const KEY_USAGE: &[u8] = &[0x55, 0x1d, 15];
const BASIC_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 19];
const NAME_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 30];
const POLICY_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 36];
const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 0x1d, 37];
const ANY_PURPOSE: &[u8] = &[0x55, 0x1d, 37, 0];
const SERVER_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
const CLIENT_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 2];

/// The extensions that may be critical: those that webpki or `pkix-path` accept as such.
///
/// The last three state policies, and restrict nothing because Folio requires none.
const KNOWN_EXTENSIONS: &[&[u8]] = &[
    KEY_USAGE,
    BASIC_CONSTRAINTS,
    NAME_CONSTRAINTS,
    POLICY_CONSTRAINTS,
    EXTENDED_KEY_USAGE,
    &[0x55, 0x1d, 17],                        // subjectAltName
    &[0x55, 0x1d, 31],                        // cRLDistributionPoints
    &[0x2b, 6, 1, 4, 1, 0xd6, 0x79, 2, 4, 2], // Signed certificate timestamps
    &[0x55, 0x1d, 32],                        // certificatePolicies
    &[0x55, 0x1d, 33],                        // policyMappings
    &[0x55, 0x1d, 54],                        // inhibitAnyPolicy
];

/// The index of `keyCertSign` in a key usage, counted from the most significant bit.
const KEY_CERT_SIGN: usize = 5;

/// The side of a connection that presents a certificate.
#[derive(Clone, Copy, Debug)]
pub enum Purpose {
    /// The side that accepts the connection.
    Server,
    /// The side that opens the connection.
    Client,
}

#[derive(Debug)]
struct Extension {
    id: Vec<u8>,
    is_critical: bool,
    value: Vec<u8>,
}

#[derive(Clone, Copy)]
struct BasicConstraints {
    is_authority: bool,
    path_length: usize,
}

/// The signed fields of a certificate. As in webpki, the names and the key are without their tags and lengths.
#[derive(Debug)]
pub(crate) struct Fields {
    is_version_1: bool,
    pub(crate) issuer: Vec<u8>,
    validity: Vec<u8>,
    pub(crate) subject: Vec<u8>,
    public_key: Vec<u8>,
    extensions: Vec<Extension>,
}

impl Fields {
    pub(crate) fn parse(certificate: &[u8]) -> ber::Result<Self> {
        Reader::read_all(certificate, |reader| {
            reader.sequence(|parts| {
                let fields = parts.sequence(Self::read)?;
                let _signature_algorithm = parts.any()?;
                let _signature = parts.any()?;
                Ok(fields)
            })
        })
    }

    fn read(fields: &mut Reader<'_>) -> ber::Result<Self> {
        let is_version_1 = match fields.optional(VERSION)? {
            Some(version) => Reader::read_all(version, |version| version.required(ber::INTEGER))? == [0],
            None => true,
        };
        let _serial_number = fields.any()?;
        let _signature_algorithm = fields.any()?;
        let issuer = fields.any()?.to_vec();
        let validity = fields.any()?.to_vec();
        let subject = fields.any()?.to_vec();
        let public_key = fields.any()?.to_vec();

        for tag in [ISSUER_UNIQUE_ID, SUBJECT_UNIQUE_ID] {
            fields.optional(tag)?;
            fields.optional(tag | ber::CONSTRUCTED)?;
        }
        let extensions = match fields.optional(EXTENSIONS)? {
            Some(list) => Reader::read_all(list, |list| list.sequence_of(read_extension))?,
            None => Vec::new(),
        };

        Ok(Self { is_version_1, issuer, validity, subject, public_key, extensions })
    }

    /// Decodes the extension `id` with `read`, if the certificate has it. Fails if it has it twice.
    fn extension<T>(&self, id: &[u8], read: fn(&mut Reader<'_>) -> ber::Result<T>) -> ber::Result<Option<T>> {
        let mut matching = self.extensions.iter().filter(|extension| extension.id == id);
        match (matching.next(), matching.next()) {
            (None, _) => Ok(None),
            (Some(extension), None) => Reader::read_all(&extension.value, read).map(Some),
            (Some(_), Some(_)) => Err(Malformed),
        }
    }

    /// Returns the certificate as an issuer, or `None` if it must not sign others.
    ///
    /// Fails, and says what is wrong with the certificate, if it states a limit that cannot be applied.
    pub(crate) fn as_issuer(&self) -> Result<Option<Issuer>, &'static str> {
        let unreadable = |Malformed| "has constraints that cannot be read";

        // Version 1 has no constraints. As in OpenSSL, it is an authority if it names itself as its issuer.
        let is_version_1_root = self.is_version_1 && self.subject == self.issuer;
        let implied = BasicConstraints { is_authority: is_version_1_root, path_length: usize::MAX };
        let basic = self.extension(BASIC_CONSTRAINTS, read_basic_constraints).map_err(unreadable)?;
        let BasicConstraints { is_authority, path_length } = basic.unwrap_or(implied);
        let may_sign = self.extension(KEY_USAGE, read_may_sign).map_err(unreadable)?.unwrap_or(true);
        if !(is_authority && may_sign) {
            return Ok(None);
        }

        if self.check_critical_extensions().is_err() {
            return Err("is an issuer with a critical extension that Folio does not know");
        }
        if self.extension(POLICY_CONSTRAINTS, read_requires_policy).map_err(unreadable)? == Some(true) {
            return Err("is an issuer that requires a certificate policy, which Folio does not check");
        }
        // webpki would refuse every certificate of this issuer.
        if self.extension(NAME_CONSTRAINTS, read_has_directory_name).map_err(unreadable)? == Some(true) {
            return Err(
                "is an issuer with a name constraint of type dirName, which Folio's TLS library cannot \
                        check; trust an authority below it, or pin the certificates of the peers",
            );
        }

        let name_constraints = self.extension(NAME_CONSTRAINTS, read_contents).map_err(unreadable)?;
        let purposes = self.purposes().map_err(unreadable)?;
        let allows = |purpose: &[u8]| {
            purposes.as_ref().is_none_or(|listed| listed.iter().any(|id| id == purpose || id == ANY_PURPOSE))
        };
        Ok(Some(Issuer {
            anchor: TrustAnchor {
                subject: self.subject.clone().into(),
                subject_public_key_info: self.public_key.clone().into(),
                name_constraints: name_constraints.map(Into::into),
            },
            validity: self.validity().map_err(|Malformed| "has dates that cannot be read")?,
            signs_clients: allows(CLIENT_AUTH),
            signs_servers: allows(SERVER_AUTH),
            path_length,
        }))
    }

    fn validity(&self) -> ber::Result<RangeInclusive<UnixTime>> {
        Reader::read_all(&self.validity, |times| Ok(read_time(times)?..=read_time(times)?))
    }

    /// Returns the IDs in the extended key usage, if the certificate has one.
    fn purposes(&self) -> ber::Result<Option<Vec<Vec<u8>>>> {
        self.extension(EXTENDED_KEY_USAGE, |list| list.sequence_of(read_contents))
    }

    pub(crate) fn check_validity(&self, now: UnixTime) -> Result<(), CertificateError> {
        let (not_before, not_after) =
            self.validity().map_err(|_| CertificateError::BadEncoding)?.into_inner();

        if now < not_before {
            Err(CertificateError::NotValidYetContext { time: now, not_before })
        } else if now > not_after {
            Err(CertificateError::ExpiredContext { time: now, not_after })
        } else {
            Ok(())
        }
    }

    pub(crate) fn check_critical_extensions(&self) -> Result<(), CertificateError> {
        let mut critical = self.extensions.iter().filter(|extension| extension.is_critical);
        if critical.all(|extension| KNOWN_EXTENSIONS.contains(&extension.id.as_slice())) {
            Ok(())
        } else {
            Err(CertificateError::UnhandledCriticalExtension)
        }
    }

    pub(crate) fn check_purpose(&self, purpose: Purpose) -> Result<(), CertificateError> {
        let required = match purpose {
            Purpose::Server => SERVER_AUTH,
            Purpose::Client => CLIENT_AUTH,
        };

        // As in webpki, a certificate that lists no purposes has all of them.
        match self.purposes() {
            Ok(None) => Ok(()),
            Ok(Some(listed)) if listed.iter().any(|id| id == required) => Ok(()),
            Ok(Some(_)) => Err(CertificateError::InvalidPurpose),
            Err(_) => Err(CertificateError::BadEncoding),
        }
    }
}

/// Reads a value of any type, and returns it without its tag and length.
fn read_contents(reader: &mut Reader<'_>) -> ber::Result<Vec<u8>> {
    Ok(reader.any()?.to_vec())
}

fn read_extension(reader: &mut Reader<'_>) -> ber::Result<Extension> {
    reader.sequence(|fields| {
        let id = read_contents(fields)?;
        let is_critical = fields.flag()?;
        Ok(Extension { id, is_critical, value: fields.required(ber::OCTET_STRING)?.to_vec() })
    })
}

fn read_basic_constraints(reader: &mut Reader<'_>) -> ber::Result<BasicConstraints> {
    reader.sequence(|fields| {
        let is_authority = fields.flag()?;
        let append = |length: usize, byte: &u8| length.saturating_mul(256).saturating_add((*byte).into());
        let path_length = fields.optional(ber::INTEGER)?.map(|bytes| bytes.iter().fold(0, append));
        Ok(BasicConstraints { is_authority, path_length: path_length.unwrap_or(usize::MAX) })
    })
}

/// Reads policy constraints, and returns `true` if they require an explicit policy.
fn read_requires_policy(reader: &mut Reader<'_>) -> ber::Result<bool> {
    reader.sequence(|fields| {
        let requires_policy = fields.optional(REQUIRE_EXPLICIT_POLICY)?.is_some();
        fields.optional(INHIBIT_POLICY_MAPPING)?;
        Ok(requires_policy)
    })
}

/// Reads name constraints, and returns `true` if one has the type `dirName`.
///
/// Fails if a subtree has a minimum or a maximum, which RFC 5280 forbids.
fn read_has_directory_name(reader: &mut Reader<'_>) -> ber::Result<bool> {
    let is_directory_name = |subtree: &mut Reader<'_>| match subtree.optional(DIRECTORY_NAME)? {
        Some(_) => Ok(true),
        None => subtree.any().map(|_| false),
    };

    reader.sequence(|fields| {
        let mut has_directory_name = false;
        for tag in [PERMITTED_SUBTREES, EXCLUDED_SUBTREES] {
            Reader::read_all(fields.optional(tag)?.unwrap_or_default(), |subtrees| {
                while !subtrees.is_empty() {
                    has_directory_name |= subtrees.sequence(is_directory_name)?;
                }
                Ok(())
            })?;
        }
        Ok(has_directory_name)
    })
}

/// Reads a key usage, and returns `true` if it includes the signing of certificates.
fn read_may_sign(reader: &mut Reader<'_>) -> ber::Result<bool> {
    let [unused_bits @ 0..8, bytes @ ..] = reader.required(ber::BIT_STRING)? else { return Err(Malformed) };
    let bits = bytes.len().saturating_mul(8).saturating_sub((*unused_bits).into());
    Ok(bits > KEY_CERT_SIGN && bytes.first().is_some_and(|first| first & (0x80 >> KEY_CERT_SIGN) != 0))
}

/// Reads a time of either type, with optional seconds and a zone. A time before 1970 becomes the start of that year.
fn read_time(reader: &mut Reader<'_>) -> ber::Result<UnixTime> {
    let (century, mut text) = if let Some(text) = reader.optional(ber::UTC_TIME)? {
        (if text >= b"50".as_slice() { 19 } else { 20 }, text)
    } else {
        let mut text = reader.required(ber::GENERALIZED_TIME)?;
        (take_two_digits(&mut text)?, text)
    };

    let year = u16::from(century) * 100 + u16::from(take_two_digits(&mut text)?);
    let month = take_two_digits(&mut text)?;
    let day = take_two_digits(&mut text)?;
    let hour = take_two_digits(&mut text)?;
    let minute = take_two_digits(&mut text)?;
    let second = take_two_digits(&mut text).unwrap_or(0);

    // A fraction is ignored.
    if let [b'.' | b',', fraction @ ..] = text {
        text = &fraction[fraction.iter().take_while(|byte| byte.is_ascii_digit()).count()..];
    }
    let offset = parse_zone(text)?;

    if year < 1970 {
        return Ok(UnixTime::since_unix_epoch(Duration::ZERO));
    }
    let local = DateTime::new(year, month, day, hour, minute, second).map_err(|_| Malformed)?;
    let seconds = local.unix_duration().as_secs().saturating_add_signed(-offset);
    Ok(UnixTime::since_unix_epoch(Duration::from_secs(seconds)))
}

/// Parses `Z`, `+hhmm` or `-hhmm`, and returns the seconds by which the zone is ahead of UTC.
fn parse_zone(text: &[u8]) -> ber::Result<i64> {
    let (sign, mut digits) = match text {
        b"Z" => return Ok(0),
        [b'+', digits @ ..] => (1, digits),
        [b'-', digits @ ..] => (-1, digits),
        _ => return Err(Malformed),
    };

    match (take_two_digits(&mut digits)?, take_two_digits(&mut digits)?, digits) {
        (hours @ 0..24, minutes @ 0..60, []) => Ok(sign * (i64::from(hours) * 60 + i64::from(minutes)) * 60),
        _ => Err(Malformed),
    }
}

/// Removes two decimal digits from the start of `text`, and returns their value. On failure, `text` is unchanged.
fn take_two_digits(text: &mut &[u8]) -> ber::Result<u8> {
    let [tens @ b'0'..=b'9', ones @ b'0'..=b'9', rest @ ..] = *text else { return Err(Malformed) };
    *text = rest;
    Ok((tens - b'0') * 10 + (ones - b'0'))
}
