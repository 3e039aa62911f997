//! The table of fact kinds. Record keys, incremental compilation and the `unknown-kinds` alarm follow from a kind's
//! row. The membership layer has further kinds of its own.

use membership::id::Scope;
use membership::record::Key;

/// What a fact is about. This determines its scope, and the name in its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Subject {
    /// The host that publishes it. Only these facts are in the system scope.
    Host,
    /// The key has the endpoint's name.
    Endpoint,
    /// The key's name is `NETWORK/ADDRESS`.
    Address,
    /// The key has the load balancer's name.
    LoadBalancer,
}

macro_rules! fact_kinds {
    ($($(#[$doc:meta])+ $kind:ident: $subject:ident,)+) => {
        /// The kinds of fact. A variant's name is stored in record keys, so it must not change.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum FactKind {
            $($(#[$doc])+ $kind,)+
        }

        impl FactKind {
            /// The kind of a key, unless it belongs to an object, the membership layer or a later release.
            #[must_use]
            pub fn of(key: &Key) -> Option<Self> {
                match &*key.kind {
                    $(stringify!($kind) => Some(Self::$kind),)+
                    _ => None,
                }
            }

            /// Its name in record keys.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$kind => stringify!($kind),)+
                }
            }

            /// What facts of this kind are about.
            #[must_use]
            pub fn subject(self) -> Subject {
                match self {
                    $(Self::$kind => Subject::$subject,)+
                }
            }
        }
    };
}

fact_kinds! {
    /// [`super::fact::Vtep`].
    Vtep: Host,
    /// [`super::fact::TunnelClaim`].
    TunnelClaim: Host,
    /// [`super::keys::TunnelKeys`].
    TunnelKeys: Host,
    /// [`super::edge::Drained`].
    Drained: Host,
    /// The node writes objects through etcd. The fact has no content.
    EtcdStore: Host,
    /// [`super::fact::Attachment`] or [`super::fact::Detachment`].
    Attachment: Endpoint,
    /// [`super::workload::Standby`].
    Standby: Endpoint,
    /// [`super::workload::Bound`].
    Bound: Endpoint,
    /// [`super::workload::Learned`].
    Learned: Endpoint,
    /// [`super::edge::PortBlocks`].
    PortBlocks: Endpoint,
    /// [`super::fact::AddressClaim`].
    AddressClaim: Address,
    /// [`super::edge::Checks`].
    HealthChecks: LoadBalancer,
}

impl FactKind {
    /// The key of the fact with this name.
    #[must_use]
    pub fn key(self, name: &str) -> Key {
        Key::new(self.name(), name)
    }

    /// Whether a key is of this kind.
    #[must_use]
    pub fn matches(self, key: &Key) -> bool {
        &*key.kind == self.name()
    }

    /// Whether facts of this kind belong in the scope.
    #[must_use]
    pub fn belongs_in(self, scope: &Scope) -> bool {
        (self.subject() == Subject::Host) == (*scope == Scope::System)
    }
}
