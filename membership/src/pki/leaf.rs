//! Parses node certificates strictly: one URI, an Ed25519 key, not a CA, and a node ID that is the hash of the key. The
//! issuer is not checked here.

use std::time::Duration;

use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::oid_registry::{OID_SIG_ED25519, OID_X509_NAME};
use x509_parser::prelude::FromDer as _;

use super::PkiError;
use super::authority::BACKDATE;
use crate::id::{ClusterId, Label, NodeId};

/// The content of a node's certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leaf {
    /// The node that the certificate identifies.
    pub node: NodeId,
    /// The node's Ed25519 public key.
    pub key: [u8; 32],
    /// The node's name when it was admitted. Certificates from earlier releases have none.
    pub name: Option<Label>,
    /// The cluster that admitted the node.
    pub cluster: ClusterId,
    /// The start of validity, since 1970-01-01 UTC.
    pub not_before: Duration,
    /// The end of validity, since 1970-01-01 UTC.
    pub not_after: Duration,
}

impl Leaf {
    /// Reads a certificate in DER form.
    pub fn parse(der: &[u8]) -> Result<Self, PkiError> {
        let certificate = parse_end_entity(der)?;
        let (cluster, node) = spiffe_id(uri(&certificate)?)?;
        let key = public_key(&certificate)?;
        let actual = NodeId::of_key(&key);
        if actual != node {
            return Err(PkiError::NotItsKey { named: node, actual });
        }
        let validity = certificate.validity();
        Ok(Self {
            node,
            key,
            name: name(&certificate)?,
            cluster,
            not_before: since_epoch(validity.not_before.timestamp()),
            not_after: since_epoch(validity.not_after.timestamp()),
        })
    }

    /// The lifetime that it was issued with, excluding backdating.
    #[must_use]
    pub fn lifetime(&self) -> Duration {
        self.not_after.saturating_sub(self.not_before.saturating_add(BACKDATE))
    }
}

/// The Ed25519 public key of a root certificate (DER).
pub fn root_key(der: &[u8]) -> Result<[u8; 32], PkiError> {
    match X509Certificate::from_der(der) {
        Ok(([], certificate)) if certificate.is_ca() => public_key(&certificate),
        _ => Err(PkiError::Malformed("it is not a CA certificate")),
    }
}

/// The start and end of a root certificate's (DER) validity, since 1970-01-01 UTC.
pub fn root_validity(der: &[u8]) -> Result<(Duration, Duration), PkiError> {
    match X509Certificate::from_der(der) {
        Ok(([], certificate)) if certificate.is_ca() => {
            let validity = certificate.validity();
            let [from, until] = [validity.not_before, validity.not_after].map(|time| since_epoch(time.timestamp()));
            Ok((from, until))
        }
        _ => Err(PkiError::Malformed("it is not a CA certificate")),
    }
}

/// Parses a certificate, rejecting trailing bytes and CA certificates.
pub(super) fn parse_end_entity(der: &[u8]) -> Result<X509Certificate<'_>, PkiError> {
    let (rest, certificate) = X509Certificate::from_der(der).map_err(|_| PkiError::Malformed("not DER"))?;
    if !rest.is_empty() {
        return Err(PkiError::Malformed("bytes after its end"));
    }
    if certificate.is_ca() {
        return Err(PkiError::Malformed("it is a CA certificate"));
    }
    Ok(certificate)
}

/// Returns the subject's X.520 `name` attribute. More than one is an error.
fn name(certificate: &X509Certificate<'_>) -> Result<Option<Label>, PkiError> {
    let wrong = || PkiError::Malformed("its node name is invalid");
    let mut names = certificate.subject().iter_by_oid(&OID_X509_NAME);
    let Some(name) = names.next() else { return Ok(None) };
    if names.next().is_some() {
        return Err(wrong());
    }
    let name = name.as_str().map_err(|_| wrong())?;
    name.parse().map(Some).map_err(|_| wrong())
}

fn public_key(certificate: &X509Certificate<'_>) -> Result<[u8; 32], PkiError> {
    let info = certificate.public_key();
    if info.algorithm.algorithm != OID_SIG_ED25519 {
        return Err(PkiError::Malformed("its key is not Ed25519"));
    }
    info.subject_public_key
        .data
        .as_ref()
        .try_into()
        .map_err(|_| PkiError::Malformed("its key has a wrong length"))
}

/// X509-SVID section 2: exactly one URI among the alternative names.
pub(super) fn uri<'a>(certificate: &'a X509Certificate<'_>) -> Result<&'a str, PkiError> {
    let names = certificate
        .subject_alternative_name()
        .map_err(|_| PkiError::Malformed("its alternative names cannot be read"))?
        .ok_or(PkiError::Malformed("it has no alternative names"))?;
    let mut uris = names.value.general_names.iter().filter_map(|name| match name {
        GeneralName::URI(uri) => Some(*uri),
        _ => None,
    });
    match (uris.next(), uris.next()) {
        (Some(uri), None) => Ok(uri),
        (None, _) => Err(PkiError::Malformed("it has no URI")),
        (Some(_), Some(_)) => Err(PkiError::Malformed("it has more than one URI")),
    }
}

fn spiffe_id(uri: &str) -> Result<(ClusterId, NodeId), PkiError> {
    let wrong = || PkiError::Malformed("its URI is not spiffe://CLUSTER/node/NODE");
    let rest = uri.strip_prefix("spiffe://").ok_or_else(wrong)?;
    let (cluster, node) = rest.split_once("/node/").ok_or_else(wrong)?;
    Ok((
        cluster.parse().map_err(|_| wrong())?,
        node.parse().map_err(|_| wrong())?,
    ))
}

pub(super) fn since_epoch(seconds: i64) -> Duration {
    Duration::from_secs(u64::try_from(seconds).unwrap_or(0))
}
