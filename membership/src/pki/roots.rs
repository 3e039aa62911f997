//! Verifies certificates against the cluster's trusted roots: normally one, and two during a CA rotation.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{CertificateError, Error as TlsError, RootCertStore};

use super::{Leaf, PkiError, User};
use crate::id::ClusterId;

/// The trusted roots of one cluster.
#[derive(Debug, Clone)]
pub struct Roots {
    cluster: ClusterId,
    store: Arc<RootCertStore>,
    verifier: Arc<dyn ClientCertVerifier>,
    /// One verifier per root, to find out which root signed a certificate.
    per_root: Vec<(Bytes, Arc<dyn ClientCertVerifier>)>,
    /// The last certificate that [`Self::signer`] has verified, and its root's index. A node asks for its own twice a second.
    last_signed: Arc<Mutex<(Vec<u8>, Option<usize>)>>,
}

impl Roots {
    /// Builds the trust store from root certificates in DER form.
    pub fn new(cluster: ClusterId, roots: &[Bytes]) -> Result<Self, PkiError> {
        let store = store(roots)?;
        let alone = |root: &Bytes| Ok((root.clone(), verifier(self::store(std::slice::from_ref(root))?)?));
        Ok(Self {
            cluster,
            verifier: verifier(store.clone())?,
            store,
            per_root: roots.iter().map(alone).collect::<Result<_, PkiError>>()?,
            last_signed: Arc::default(),
        })
    }

    /// The cluster whose roots these are.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Verifies a TLS peer's node certificate (DER). It must be valid at `now`, the time since 1970-01-01 UTC.
    pub fn check(&self, der: &[u8], now: Duration) -> Result<Leaf, PkiError> {
        let leaf = Leaf::parse(der)?;
        if leaf.cluster != self.cluster {
            return Err(PkiError::OtherCluster(leaf.cluster));
        }
        self.verify_chain(der, now)?;
        Ok(leaf)
    }

    /// Verifies the certificate in a node record, ignoring expiry. A member with an expired certificate must renew it
    /// to connect, but its records remain valid.
    pub fn check_record(&self, der: &[u8]) -> Result<Leaf, PkiError> {
        let issued = Leaf::parse(der)?.not_before;
        self.check(der, issued)
    }

    /// Verifies an API user's certificate (DER). It must be valid at `now`, the time since 1970-01-01 UTC.
    pub fn check_user(&self, der: &[u8], now: Duration) -> Result<User, PkiError> {
        let user = User::parse(der)?;
        if user.cluster != self.cluster {
            return Err(PkiError::OtherCluster(user.cluster));
        }
        self.verify_chain(der, now)?;
        Ok(user)
    }

    /// The root (DER) that signed a node's certificate (DER), ignoring expiry.
    #[must_use]
    pub fn signer(&self, der: &[u8]) -> Option<&Bytes> {
        let mut last = self.last_signed.lock().unwrap_or_else(PoisonError::into_inner);
        if last.0 != der {
            let at = UnixTime::since_unix_epoch(Leaf::parse(der).ok()?.not_before);
            let signed = |verifier: &Arc<dyn ClientCertVerifier>| {
                verifier.verify_client_cert(&CertificateDer::from(der), &[], at).is_ok()
            };
            *last = (der.to_vec(), self.per_root.iter().position(|(_, it)| signed(it)));
        }
        self.per_root.get(last.1?).map(|(root, _)| root)
    }

    fn verify_chain(&self, der: &[u8], at: Duration) -> Result<(), PkiError> {
        self.verifier
            .verify_client_cert(&CertificateDer::from(der), &[], UnixTime::since_unix_epoch(at))
            .map(|_| ())
            .map_err(|error| PkiError::Untrusted(reason(&error)))
    }

    pub(crate) fn store(&self) -> Arc<RootCertStore> {
        self.store.clone()
    }

    pub(crate) fn verifier(&self) -> Arc<dyn ClientCertVerifier> {
        self.verifier.clone()
    }
}

fn store(roots: &[Bytes]) -> Result<Arc<RootCertStore>, PkiError> {
    let mut store = RootCertStore::empty();
    for root in roots {
        let root = CertificateDer::from(root.to_vec());
        let added = store.add(root);
        added.map_err(|error| PkiError::Untrusted(error.to_string()))?;
    }
    Ok(Arc::new(store))
}

fn verifier(store: Arc<RootCertStore>) -> Result<Arc<dyn ClientCertVerifier>, PkiError> {
    let provider = crate::pki::tls::provider();
    WebPkiClientVerifier::builder_with_provider(store, provider)
        .allow_unauthenticated()
        .build()
        .map_err(|error| PkiError::Untrusted(error.to_string()))
}

fn reason(error: &TlsError) -> String {
    match error {
        TlsError::InvalidCertificate(CertificateError::UnknownIssuer) => "no root of this cluster signed it".to_owned(),
        TlsError::InvalidCertificate(CertificateError::Expired | CertificateError::ExpiredContext { .. }) => {
            "it has expired".to_owned()
        }
        TlsError::InvalidCertificate(CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. }) => {
            "it is not valid yet: check this host's clock".to_owned()
        }
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::NodeId;
    use crate::pki::identity::NodeKey;
    use crate::pki::{Authority, LEAF_LIFETIME};

    const NOW: Duration = Duration::from_secs(1_800_000_000);
    const DAY: Duration = Duration::from_secs(86_400);

    fn cluster(n: u8) -> (ClusterId, Authority, Roots) {
        let id = ClusterId::from_random([n; 16]);
        let authority = Authority::create(id, NodeKey::from_seed(&[n; 32]), NOW).unwrap();
        let roots = Roots::new(id, &[authority.certificate().clone()]).unwrap();
        (id, authority, roots)
    }

    #[test]
    fn leaf_contains_node_key_and_cluster() {
        let (id, authority, roots) = cluster(1);
        let key = NodeKey::from_seed(&[9; 32]);
        let der = authority.issue(None, &key.public(), LEAF_LIFETIME, NOW).unwrap();
        let leaf = roots.check(&der, NOW).unwrap();
        assert_eq!((leaf.node, leaf.key, leaf.cluster), (key.id(), key.public(), id));
        assert_eq!(leaf.not_before, NOW - DAY);
        assert_eq!((leaf.not_after, leaf.lifetime()), (NOW + 90 * DAY, LEAF_LIFETIME));
    }

    #[test]
    fn certificate_of_another_cluster_is_refused() {
        let (other, authority, _) = cluster(1);
        let (_, _, roots) = cluster(2);
        let der = authority.issue(None, &[3; 32], LEAF_LIFETIME, NOW).unwrap();
        assert_eq!(roots.check(&der, NOW), Err(PkiError::OtherCluster(other)));
    }

    #[test]
    fn signer_identifies_issuing_root() {
        let (id, old, _) = cluster(1);
        let new = Authority::create(id, NodeKey::from_seed(&[2; 32]), NOW + 90 * DAY).unwrap();
        let both = Roots::new(id, &[old.certificate().clone(), new.certificate().clone()]).unwrap();
        let leaves =
            [&old, &new].map(|authority| authority.issue(None, &[3; 32], LEAF_LIFETIME, NOW + 90 * DAY).unwrap());
        assert_eq!(both.signer(&leaves[0]), Some(old.certificate()));
        assert_eq!(both.signer(&leaves[1]), Some(new.certificate()));
        assert!(leaves.iter().all(|leaf| both.check(leaf, NOW + 90 * DAY).is_ok()));
        let forger = Authority::create(id, NodeKey::from_seed(&[7; 32]), NOW).unwrap();
        assert_eq!(
            both.signer(&forger.issue(None, &[3; 32], LEAF_LIFETIME, NOW).unwrap()),
            None
        );
        assert_eq!(both.signer(b"junk"), None);
    }

    #[test]
    fn untrusted_ca_with_same_cluster_id_is_refused() {
        let (id, _, roots) = cluster(1);
        let impostor = Authority::create(id, NodeKey::from_seed(&[7; 32]), NOW).unwrap();
        let der = impostor.issue(None, &[3; 32], LEAF_LIFETIME, NOW).unwrap();
        assert!(matches!(roots.check(&der, NOW), Err(PkiError::Untrusted(_))));
    }

    #[test]
    fn expiry_applies_to_connections_but_not_records() {
        let (_, authority, roots) = cluster(1);
        let der = authority.issue(None, &[3; 32], LEAF_LIFETIME, NOW).unwrap();
        assert!(matches!(roots.check(&der, NOW + 91 * DAY), Err(PkiError::Untrusted(why)) if why == "it has expired"));
        assert!(roots.check(&der, NOW - 2 * DAY).is_err());
        assert_eq!(roots.check_record(&der).unwrap().node, NodeId::of_key(&[3; 32]));
    }

    #[test]
    fn ca_certificate_is_not_accepted_as_node() {
        let (_, authority, roots) = cluster(1);
        assert_eq!(
            roots.check(authority.certificate(), NOW),
            Err(PkiError::Malformed("it is a CA certificate"))
        );
        assert!(roots.check(b"junk", NOW).is_err());
    }

    #[test]
    fn user_and_node_certificates_are_not_interchangeable() {
        let (id, authority, roots) = cluster(1);
        let (other, _, strangers) = cluster(2);
        let (key, name) = (NodeKey::from_seed(&[9; 32]), "alice".parse().unwrap());
        let user = authority.issue_user(&name, &key.public(), DAY, NOW).unwrap();
        let checked = roots.check_user(&user, NOW).unwrap();
        assert_eq!(
            (checked.name, checked.cluster, checked.not_after),
            (name.clone(), id, NOW + DAY)
        );
        assert!(matches!(roots.check(&user, NOW), Err(PkiError::Malformed(_))));
        assert!(matches!(roots.check_record(&user), Err(PkiError::Malformed(_))));
        let node = authority.issue(None, &key.public(), LEAF_LIFETIME, NOW).unwrap();
        assert!(matches!(roots.check_user(&node, NOW), Err(PkiError::NotUser(_))));
        assert!(roots.check_user(authority.certificate(), NOW).is_err());

        assert!(
            matches!(roots.check_user(&user, NOW + 2 * DAY), Err(PkiError::Untrusted(why)) if why == "it has expired")
        );
        assert_eq!(strangers.check_user(&user, NOW), Err(PkiError::OtherCluster(id)));
        let forger = Authority::create(other, NodeKey::from_seed(&[7; 32]), NOW).unwrap();
        let forged = forger.issue_user(&name, &key.public(), DAY, NOW).unwrap();
        assert!(matches!(
            strangers.check_user(&forged, NOW),
            Err(PkiError::Untrusted(_))
        ));
        for life in [Duration::ZERO, crate::pki::USER_LIFETIME_MAX + DAY] {
            assert_eq!(
                authority.issue_user(&name, &key.public(), life, NOW),
                Err(PkiError::Life)
            );
        }
    }

    #[test]
    fn mismatched_missing_or_multiple_uris_are_refused() {
        use rcgen::{CertificateParams, KeyPair, PKCS_ED25519, SanType};
        let key = KeyPair::generate_for(&PKCS_ED25519).unwrap();
        let uri = |node: &str| SanType::URI(format!("spiffe://{}/node/{node}", "01".repeat(16)).try_into().unwrap());
        let made = |names: Vec<SanType>| {
            let mut params = CertificateParams::default();
            params.subject_alt_names = names;
            Leaf::parse(params.self_signed(&key).unwrap().der())
        };
        assert!(matches!(
            made(vec![uri("aaaaaaaaaaaa")]),
            Err(PkiError::NotItsKey { .. })
        ));
        assert_eq!(
            made(vec![uri("aaaaaaaaaaaa"), uri("bbbbbbbbbbbb")]),
            Err(PkiError::Malformed("it has more than one URI"))
        );
        assert_eq!(made(vec![]), Err(PkiError::Malformed("it has no alternative names")));
        assert!(matches!(made(vec![uri("aaaaaaaaaaaa/x")]), Err(PkiError::Malformed(_))));
    }
}
