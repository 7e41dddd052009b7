//! Says how to reissue the certificates that OpenSSL creates by default and that webpki refuses.
//!
//! The errors are recognized by their text, because the clients of etcd, S3 and the binary protocol return only that.

const VERSION_1: &str = "Other(OtherError(UnsupportedCertVersion))";
const AUTHORITY: &str = "Other(OtherError(CaUsedAsEndEntity))";

const REISSUE_AS_VERSION_3: &str = "reissue it as version 3 with `echo subjectAltName=DNS:HOST > v3.ext && \
    openssl x509 -x509toreq -in old.pem -signkey key.pem | \
    openssl x509 -req -CA ca.pem -CAkey ca.key -CAcreateserial -days 365 -extfile v3.ext -out new.pem`";

const REISSUE_AS_END_ENTITY: &str = "reissue it with `openssl req -x509 -key key.pem -subj /CN=HOST -days 365 \
    -addext subjectAltName=DNS:HOST -addext basicConstraints=critical,CA:FALSE -out new.pem`, and trust the new one";

/// Rewrites the error of an outgoing connection, if the remedy is to reissue a certificate.
pub fn explain_certificate_error(error: &str) -> String {
    error
        .replace(VERSION_1, &format!("it is X.509 version 1; {REISSUE_AS_VERSION_3}"))
        .replace(AUTHORITY, &format!("it is that of an authority (CA:TRUE); {REISSUE_AS_END_ENTITY}"))
}

/// Rewrites the error about a client's certificate, if the remedy is to trust or reissue it.
pub(super) fn explain_client_error(error: &str) -> String {
    let version_1 = format!(
        "an X.509 version 1 certificate must be signed directly by one in `tlsTrustCertsFilePath`, with SHA-256 or \
         stronger; add its issuer to that file, or {REISSUE_AS_VERSION_3}"
    );
    let authority = "the certificate of an authority (CA:TRUE) must itself be in `tlsTrustCertsFilePath`; otherwise \
         reissue it with `basicConstraints=critical,CA:FALSE`";

    error.replace(VERSION_1, &version_1).replace(AUTHORITY, authority)
}
