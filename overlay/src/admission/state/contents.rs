//! The objects of one domain, in one collection per kind.

use std::collections::BTreeMap;
use std::net::IpAddr;

use membership::hlc::Stamp;
use membership::id::Label;
use rpds::RedBlackTreeMapSync;

use super::holders::{AssignedAddress, Holders};
use crate::object::{EndpointSpec, Kind, RouterSpec, Spec, kind_table};
use crate::types::name::{EndpointName, NetworkName, RouterName};

/// The usual collection.
type Plain<T> = BTreeMap<Label, T>;
/// A collection that stores a timestamp with each object, so that objects can be ordered by age.
type Stamped<T> = BTreeMap<Label, (T, Stamp)>;
/// Cheap to clone, for kinds with many objects.
type Shared<T> = RedBlackTreeMapSync<Label, T>;
/// Holds the Domain itself.
type Single<T> = Option<T>;

macro_rules! contents {
    ($($kind:ident($spec:ident) in $field:ident: $collection:ident $row:tt)+) => {
        /// The objects of one domain. They can exist without the Domain object, if it was deleted on one node while
        /// they were written on another.
        #[derive(Debug, Clone, Default, PartialEq, Eq)]
        pub struct Contents {
            $(#[doc = concat!("Objects of kind ", stringify!($kind), ".")] pub $field: $collection<crate::object::$spec>,)+
            /// Claimed addresses.
            pub claimed: RedBlackTreeMapSync<(NetworkName, IpAddr), EndpointName>,
            pub(crate) holders: Holders,
        }

        impl Contents {
            /// One object's content.
            #[must_use]
            pub fn get(&self, kind: Kind, name: &Label) -> Option<Spec> {
                match kind {
                    $(Kind::$kind => self.$field.lookup(name).cloned().map(Spec::$kind),)+
                }
            }

            /// The owner of an object, if it exists and has one.
            #[must_use]
            pub fn owner(&self, kind: Kind, name: &Label) -> Option<&Label> {
                match kind {
                    $(Kind::$kind => Collection::<crate::object::$spec>::lookup(&self.$field, name)?.owner.as_ref(),)+
                }
            }

            /// The names of the objects of a kind other than Domain.
            pub(crate) fn names(&self, kind: Kind) -> Vec<&Label> {
                match kind {
                    $(Kind::$kind => Collection::<crate::object::$spec>::names(&self.$field),)+
                }
            }

            pub(crate) fn insert(&mut self, name: Label, spec: Spec, stamp: Stamp) {
                if let Spec::Endpoint(new) = &spec {
                    self.holders.update(&name, self.endpoints.get(&name), Some(new));
                }
                match spec {
                    $(Spec::$kind(spec) => self.$field.put(name, spec, stamp),)+
                }
            }

            pub(crate) fn forget(&mut self, kind: Kind, name: &Label) {
                if kind == Kind::Endpoint {
                    self.holders.update(name, self.endpoints.get(name), None);
                }
                match kind {
                    $(Kind::$kind => Collection::<crate::object::$spec>::delete(&mut self.$field, name),)+
                }
            }
        }
    };
}
kind_table!(contents);

impl Contents {
    /// The endpoints of a network.
    pub fn endpoints_of<'a>(
        &'a self,
        network: &'a NetworkName,
    ) -> impl Iterator<Item = (&'a EndpointName, &'a EndpointSpec)> + 'a {
        self.endpoints.iter().filter(move |(_, spec)| spec.network == *network)
    }

    /// The endpoints of a network, other than `name`, that have the address, in name order.
    pub(crate) fn other_holders<'a>(
        &'a self,
        name: &'a EndpointName,
        network: &'a NetworkName,
        address: AssignedAddress,
    ) -> impl Iterator<Item = &'a EndpointName> {
        let others = self.holders.of(address).filter(move |other| *other != name);
        others.filter(move |other| self.endpoints.get(*other).is_some_and(|spec| spec.network == *network))
    }

    /// The routers that list a network. There is more than one only after concurrent writes.
    pub fn routers_of<'a>(
        &'a self,
        network: &'a NetworkName,
    ) -> impl Iterator<Item = (&'a RouterName, &'a RouterSpec)> + 'a {
        self.routers
            .iter()
            .filter(move |(_, spec)| spec.networks.contains(network))
    }
}

trait Collection<T> {
    fn lookup(&self, name: &Label) -> Option<&T>;
    fn put(&mut self, name: Label, spec: T, stamp: Stamp);
    fn delete(&mut self, name: &Label);
    fn names(&self) -> Vec<&Label>;
}

impl<T> Collection<T> for Plain<T> {
    fn lookup(&self, name: &Label) -> Option<&T> {
        self.get(name)
    }

    fn put(&mut self, name: Label, spec: T, _: Stamp) {
        self.insert(name, spec);
    }

    fn delete(&mut self, name: &Label) {
        self.remove(name);
    }

    fn names(&self) -> Vec<&Label> {
        self.keys().collect()
    }
}

impl<T> Collection<T> for Stamped<T> {
    fn lookup(&self, name: &Label) -> Option<&T> {
        self.get(name).map(|(spec, _)| spec)
    }

    fn put(&mut self, name: Label, spec: T, stamp: Stamp) {
        self.insert(name, (spec, stamp));
    }

    fn delete(&mut self, name: &Label) {
        self.remove(name);
    }

    fn names(&self) -> Vec<&Label> {
        self.keys().collect()
    }
}

impl<T> Collection<T> for Shared<T> {
    fn lookup(&self, name: &Label) -> Option<&T> {
        self.get(name)
    }

    fn put(&mut self, name: Label, spec: T, _: Stamp) {
        self.insert_mut(name, spec);
    }

    fn delete(&mut self, name: &Label) {
        self.remove_mut(name);
    }

    fn names(&self) -> Vec<&Label> {
        self.keys().collect()
    }
}

impl<T> Collection<T> for Single<T> {
    fn lookup(&self, _: &Label) -> Option<&T> {
        self.as_ref()
    }

    fn put(&mut self, _: Label, spec: T, _: Stamp) {
        *self = Some(spec);
    }

    fn delete(&mut self, _: &Label) {
        *self = None;
    }

    fn names(&self) -> Vec<&Label> {
        Vec::new()
    }
}
