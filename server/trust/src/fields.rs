//! Reads the fields of a trusted certificate, and applies their rules.
//!
//! Authorities in use break RFC 5280 in many ways that OpenSSL and Java tolerate. The parser therefore accepts BER,
//! and decodes a field only when a rule needs it. It sees only the certificates of a trust file, and none from a peer.

use std::time::Duration;

use rustls::CertificateError;
use rustls::pki_types::{TrustAnchor, UnixTime};
use yasna::tags::TAG_UTCTIME;
use yasna::{ASN1Error, ASN1ErrorKind, ASN1Result, BERReader, BERReaderSeq, Tag, parse_ber};

// Object identifiers stay encoded, because those of other extensions can have arcs that no integer type holds.
const KEY_USAGE: &[u8] = &[0x55, 0x1d, 15];
const BASIC_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 19];
const NAME_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 30];
const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 0x1d, 37];
const SERVER_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
const CLIENT_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 2];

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
    value: Vec<u8>,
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
    pub(crate) fn parse(certificate: &[u8]) -> ASN1Result<Self> {
        parse_ber(certificate, |reader| {
            reader.read_sequence(|parts| {
                let fields = parts.next().read_sequence(Self::read)?;
                let _signature_algorithm = parts.next().read_der()?;
                let _signature = parts.next().read_der()?;
                Ok(fields)
            })
        })
    }

    fn read(fields: &mut BERReaderSeq<'_, '_>) -> ASN1Result<Self> {
        let version = fields.read_optional(|field| field.read_tagged(Tag::context(0), read_version))?;
        let _serial_number = fields.next().read_der()?;
        let _signature_algorithm = fields.next().read_der()?;
        let issuer = read_contents(fields.next())?;
        let validity = fields.next().read_der()?;
        let subject = read_contents(fields.next())?;
        let public_key = read_contents(fields.next())?;

        // The unique IDs of the issuer and the subject.
        for tag in [Tag::context(1), Tag::context(2)] {
            if fields.next().lookahead_tag() == Ok(tag) {
                fields.next().read_der()?;
            }
        }
        let extensions = fields.read_optional(|field| {
            field.read_tagged(Tag::context(3), |list| list.collect_sequence_of(read_extension))
        })?;

        Ok(Self {
            is_version_1: version.unwrap_or(0) == 0,
            issuer,
            validity,
            subject,
            public_key,
            extensions: extensions.unwrap_or_default(),
        })
    }

    /// Decodes the extension `id` with `read`, if the certificate has it. Fails if it has it twice.
    fn extension<T>(&self, id: &[u8], read: fn(BERReader<'_, '_>) -> ASN1Result<T>) -> ASN1Result<Option<T>> {
        let mut matching = self.extensions.iter().filter(|extension| extension.id == id);
        match (matching.next(), matching.next()) {
            (None, _) => Ok(None),
            (Some(extension), None) => parse_ber(&extension.value, read).map(Some),
            (Some(_), Some(_)) => Err(ASN1Error::new(ASN1ErrorKind::Invalid)),
        }
    }

    /// Returns the certificate as a trust anchor, or `None` if it must not sign others.
    pub(crate) fn anchor(&self) -> ASN1Result<Option<TrustAnchor<'static>>> {
        // Version 1 has no constraints. As in OpenSSL, it is an authority if it names itself as its issuer.
        let is_version_1_root = self.is_version_1 && self.subject == self.issuer;
        let is_authority = self.extension(BASIC_CONSTRAINTS, read_is_authority)?.unwrap_or(is_version_1_root);
        let may_sign = self.extension(KEY_USAGE, read_may_sign)?.unwrap_or(true);
        if !(is_authority && may_sign) {
            return Ok(None);
        }

        Ok(Some(TrustAnchor {
            subject: self.subject.clone().into(),
            subject_public_key_info: self.public_key.clone().into(),
            name_constraints: self.extension(NAME_CONSTRAINTS, read_contents)?.map(Into::into),
        }))
    }

    pub(crate) fn check_validity(&self, now: UnixTime) -> Result<(), CertificateError> {
        let period = parse_ber(&self.validity, |reader| {
            reader.read_sequence(|times| Ok((read_time(times.next())?, read_time(times.next())?)))
        });
        let (not_before, not_after) = period.map_err(|_| CertificateError::BadEncoding)?;

        if now < not_before {
            Err(CertificateError::NotValidYetContext { time: now, not_before })
        } else if now > not_after {
            Err(CertificateError::ExpiredContext { time: now, not_after })
        } else {
            Ok(())
        }
    }

    pub(crate) fn check_purpose(&self, purpose: Purpose) -> Result<(), CertificateError> {
        let required = match purpose {
            Purpose::Server => SERVER_AUTH,
            Purpose::Client => CLIENT_AUTH,
        };

        // As in webpki, a certificate that lists no purposes has all of them.
        match self.extension(EXTENDED_KEY_USAGE, |list| list.collect_sequence_of(read_contents)) {
            Ok(None) => Ok(()),
            Ok(Some(listed)) if listed.iter().any(|id| id == required) => Ok(()),
            Ok(Some(_)) => Err(CertificateError::InvalidPurpose),
            Err(_) => Err(CertificateError::BadEncoding),
        }
    }
}

/// Reads a value of any type, and returns it without its tag and length.
fn read_contents(reader: BERReader<'_, '_>) -> ASN1Result<Vec<u8>> {
    Ok(reader.read_tagged_der()?.value().to_vec())
}

fn read_version(reader: BERReader<'_, '_>) -> ASN1Result<u8> {
    reader.read_u8()
}

fn read_boolean(reader: BERReader<'_, '_>) -> ASN1Result<bool> {
    reader.read_bool()
}

fn read_extension(reader: BERReader<'_, '_>) -> ASN1Result<Extension> {
    reader.read_sequence(|fields| {
        let id = read_contents(fields.next())?;
        let _is_critical = fields.read_optional(read_boolean)?;
        Ok(Extension { id, value: fields.next().read_bytes()? })
    })
}

/// Reads basic constraints, and returns `true` for `CA:TRUE`.
fn read_is_authority(reader: BERReader<'_, '_>) -> ASN1Result<bool> {
    reader.read_sequence(|fields| {
        let is_authority = fields.read_optional(read_boolean)?;
        // As in webpki, the path length of an anchor does not apply.
        let _path_length = fields.read_optional(read_contents)?;
        Ok(is_authority.unwrap_or(false))
    })
}

/// Reads a key usage, and returns `true` if it includes the signing of certificates.
fn read_may_sign(reader: BERReader<'_, '_>) -> ASN1Result<bool> {
    let (bytes, bits) = reader.read_bitvec_bytes()?;
    Ok(bits > KEY_CERT_SIGN && bytes.first().is_some_and(|first| first & (0x80 >> KEY_CERT_SIGN) != 0))
}

/// Reads a time of either type. A time before 1970 becomes the start of that year.
fn read_time(reader: BERReader<'_, '_>) -> ASN1Result<UnixTime> {
    let seconds = if reader.lookahead_tag()? == TAG_UTCTIME {
        reader.read_utctime()?.datetime().unix_timestamp()
    } else {
        reader.read_generalized_time()?.datetime().unix_timestamp()
    };
    Ok(UnixTime::since_unix_epoch(Duration::from_secs(seconds.try_into().unwrap_or(0))))
}
