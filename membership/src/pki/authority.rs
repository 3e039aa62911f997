//! The certificate authority: creates the root certificate and issues leaf certificates. The caller must first verify
//! that the subject holds the private key.

use std::time::Duration;

use bytes::Bytes;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyUsagePurpose, PKCS_ED25519, PublicKeyData, SanType, SerialNumber, SignatureAlgorithm, SigningKey,
};
use time::OffsetDateTime;

use super::identity::NodeKey;
use super::{PkiError, Role, any_peer_name, dns_name, spiffe_uri, user};
use crate::id::{ClusterId, Label, NodeId};

/// The default lifetime of a node's certificate.
pub const LEAF_LIFETIME: Duration = Duration::from_secs(90 * DAY);
/// The maximum lifetime of a user's certificate.
pub const USER_LIFETIME_MAX: Duration = Duration::from_secs(90 * DAY);
/// How far certificates are backdated, for hosts whose clock is behind.
pub(crate) const BACKDATE: Duration = Duration::from_secs(DAY);
const MONITOR_LIFETIME_MAX: Duration = Duration::from_secs(366 * DAY);
const ROOT_LIFETIME: Duration = Duration::from_secs(10 * 365 * DAY);
const DAY: u64 = 24 * 60 * 60;

/// The certificate authority of a cluster.
#[derive(Debug)]
pub struct Authority {
    cluster: ClusterId,
    key: NodeKey,
    certificate: Bytes,
}

impl Authority {
    /// Creates a CA with a self-signed root certificate. `now` is the time since 1970-01-01 UTC.
    pub fn create(cluster: ClusterId, key: NodeKey, now: Duration) -> Result<Self, PkiError> {
        let mut params = params(now, ROOT_LIFETIME)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.distinguished_name = subject_name(format!("fabric {cluster}"));
        let certificate = params.self_signed(&RcgenSigner(&key)).map_err(issue_error)?;
        Ok(Self {
            cluster,
            certificate: certificate.der().to_vec().into(),
            key,
        })
    }

    /// Restores a CA from its stored key and certificate (DER).
    #[must_use]
    pub fn restore(cluster: ClusterId, key: NodeKey, certificate: Bytes) -> Self {
        Self {
            cluster,
            key,
            certificate,
        }
    }

    /// The CA's root certificate (DER).
    #[must_use]
    pub fn certificate(&self) -> &Bytes {
        &self.certificate
    }

    pub(crate) fn key(&self) -> &NodeKey {
        &self.key
    }

    /// Returns the CA's private key, for storing it.
    #[must_use]
    pub fn into_key(self) -> NodeKey {
        self.key
    }

    /// Issues a certificate (DER) to the node with this public key, valid from a day before `now` until `life` after
    /// it. Pass `name` only if no other node has that name; the certificate then includes it.
    pub fn issue(
        &self,
        name: Option<&Label>,
        public: &[u8; 32],
        life: Duration,
        now: Duration,
    ) -> Result<Bytes, PkiError> {
        self.issue_for_hosts(name, public, &[], life, now)
    }

    /// Like [`Self::issue`], and also valid for these DNS names and IP addresses.
    pub(crate) fn issue_for_hosts(
        &self,
        name: Option<&Label>,
        public: &[u8; 32],
        hosts: &[String],
        life: Duration,
        now: Duration,
    ) -> Result<Bytes, PkiError> {
        // Nodes authenticate each other by the names that have the cluster's ID.
        if hosts
            .iter()
            .any(|host| host.to_ascii_lowercase().contains(&self.cluster.to_string()))
        {
            return Err(PkiError::Issue("names with the cluster's ID are reserved".to_owned()));
        }
        let node = NodeId::of_key(public);
        let mut params = params(now, life)?;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth, ExtendedKeyUsagePurpose::ServerAuth];
        params.distinguished_name = subject_name(node.to_string());
        if let Some(name) = name {
            let called = DnType::CustomDnType(NAME_OID.to_vec());
            params.distinguished_name.push(called, name.to_string());
        }
        params.subject_alt_names = vec![
            SanType::DnsName(dns_name(node, self.cluster).try_into().map_err(issue_error)?),
            SanType::DnsName(any_peer_name(self.cluster).try_into().map_err(issue_error)?),
            SanType::URI(spiffe_uri(node, self.cluster).try_into().map_err(issue_error)?),
        ];
        params
            .subject_alt_names
            .extend(CertificateParams::new(hosts).map_err(issue_error)?.subject_alt_names);
        self.sign_leaf(params, public)
    }

    /// Issues a certificate (DER) to an API user, valid from a day before `now` until `life` after it.
    pub fn issue_user(
        &self,
        name: &Label,
        public: &[u8; 32],
        life: Duration,
        now: Duration,
    ) -> Result<Bytes, PkiError> {
        self.issue_with_role((name, None), public, life, now)
    }

    /// Like [`Self::issue_user`], with an optional role that restricts the user.
    pub fn issue_with_role(
        &self,
        (name, role): (&Label, Option<&Role>),
        public: &[u8; 32],
        life: Duration,
        now: Duration,
    ) -> Result<Bytes, PkiError> {
        let longest = if role == Some(&Role::MONITOR) {
            MONITOR_LIFETIME_MAX
        } else {
            USER_LIFETIME_MAX
        };
        if life.as_secs() == 0 || life > longest {
            return Err(PkiError::Life);
        }
        let mut params = params(now, life)?;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        params.distinguished_name = subject_name(name.to_string());
        let uri = user::uri(name, role, self.cluster);
        params.subject_alt_names = vec![SanType::URI(uri.try_into().map_err(issue_error)?)];
        self.sign_leaf(params, public)
    }

    fn sign_leaf(&self, mut params: CertificateParams, public: &[u8; 32]) -> Result<Bytes, PkiError> {
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        let issuer =
            Issuer::from_ca_cert_der(&self.certificate[..].into(), RcgenSigner(&self.key)).map_err(issue_error)?;
        let certificate = params.signed_by(&Subject(*public), &issuer).map_err(issue_error)?;
        Ok(certificate.der().to_vec().into())
    }
}

/// The OID of the X.520 `name` attribute, which holds the node's name. It follows the common name, the node's ID.
const NAME_OID: [u64; 4] = [2, 5, 4, 41];

fn params(now: Duration, life: Duration) -> Result<CertificateParams, PkiError> {
    let mut params = CertificateParams::default();
    params.not_before = to_datetime(now.saturating_sub(BACKDATE))?;
    params.not_after = to_datetime(now.saturating_add(life))?;
    let mut serial: [u8; 16] = rand::random();
    serial[0] &= 0x7f;
    params.serial_number = Some(SerialNumber::from_slice(&serial));
    Ok(params)
}

pub(super) fn subject_name(common_name: String) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common_name);
    name
}

fn to_datetime(since_epoch: Duration) -> Result<OffsetDateTime, PkiError> {
    i64::try_from(since_epoch.as_secs())
        .ok()
        .and_then(|seconds| OffsetDateTime::from_unix_timestamp(seconds).ok())
        .ok_or_else(|| PkiError::Issue("this host's clock is far off".to_owned()))
}

fn issue_error(error: rcgen::Error) -> PkiError {
    PkiError::Issue(error.to_string())
}

/// Adapts a raw Ed25519 public key to `rcgen`.
struct Subject([u8; 32]);

impl PublicKeyData for Subject {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ED25519
    }
}

/// Lets `rcgen` sign with a key without copying it out of memory that is zeroized on drop.
pub(super) struct RcgenSigner<'a>(pub(super) &'a NodeKey);

impl PublicKeyData for RcgenSigner<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0.public_ref()
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ED25519
    }
}

impl SigningKey for RcgenSigner<'_> {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        Ok(self.0.sign(message).to_vec())
    }
}
