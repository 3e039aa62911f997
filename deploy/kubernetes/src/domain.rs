//! The objects of the Fabric domain that rendering depends on.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use serde::Deserialize;
use serde_json::Value;

/// The owner of the rendered objects.
pub(crate) const OWNER: &str = "kubernetes";
pub(crate) const ENDPOINT: &str = "Endpoint";
pub(crate) const LOAD_BALANCER: &str = "LoadBalancer";
pub(crate) const POLICY: &str = "SecurityPolicy";

/// Identifies an object of the domain.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub struct Id {
    pub kind: String,
    pub name: String,
}

/// An object as Fabric's API returns it.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Stored {
    #[serde(flatten)]
    pub id: Id,
    #[serde(default)]
    pub version: Value,
    pub spec: Value,
    #[serde(default)]
    pub status: Status,
}

/// The parts of an object's status that matter here.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
pub struct Status {
    pub addresses: Vec<IpAddr>,
    pub attachment: Option<Attachment>,
    pub conditions: Vec<Condition>,
}

/// Says only that an endpoint is attached.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Attachment {}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Condition {
    pub reason: String,
    pub message: String,
}

/// A copy of some of the domain's objects.
#[derive(Debug, Default)]
pub struct Domain {
    /// The Network of the pods and host ports.
    pub(crate) network: String,
    objects: BTreeMap<Id, Stored>,
    /// The endpoints of containers, by description.
    containers: BTreeSet<(String, Id)>,
}

impl Id {
    pub(crate) fn new(kind: &str, name: impl Into<String>) -> Self {
        Self {
            kind: kind.into(),
            name: name.into(),
        }
    }
}

impl Stored {
    /// Whether the controller may delete it. A pod's endpoint gets the owner when its labels change, but stays the CNI
    /// plugin's.
    pub(crate) fn is_rendered(&self) -> bool {
        self.spec["owner"] == OWNER && self.spec["container"].is_null()
    }

    /// The description, if it is a container's endpoint.
    pub(crate) fn container(&self) -> Option<&str> {
        self.spec.get("container").and(self.spec["description"].as_str())
    }

    /// The addresses or prefixes in a field, which may be a list.
    pub(crate) fn prefixes(&self, field: &str) -> impl Iterator<Item = IpNet> {
        let value = &self.spec[field];
        let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
        let texts = items.iter().filter_map(Value::as_str);
        texts.filter_map(|it| it.parse().ok().or_else(|| it.parse::<IpAddr>().ok().map(IpNet::from)))
    }
}

impl Domain {
    /// Replaces or removes an object, and returns its previous state.
    pub(crate) fn set(&mut self, id: &Id, object: Option<Stored>) -> Option<Stored> {
        let previous = self.objects.remove(id);
        if let Some(description) = previous.as_ref().and_then(Stored::container) {
            self.containers.remove(&(description.to_owned(), id.clone()));
        }
        if let Some(object) = object {
            self.containers
                .extend(object.container().map(|it| (it.to_owned(), id.clone())));
            self.objects.insert(id.clone(), object);
        }
        previous
    }

    pub(crate) fn get(&self, id: &Id) -> Option<&Stored> {
        self.objects.get(id)
    }

    pub(crate) fn all<'a>(&'a self, kind: &'a str) -> impl Iterator<Item = &'a Stored> {
        let objects = self.objects.range(Id::new(kind, "")..).map(|(_, it)| it);
        objects.take_while(move |it| it.id.kind == kind)
    }

    /// A pod has several endpoints while its sandbox is replaced.
    pub(crate) fn endpoints_of<'a>(&'a self, description: &'a str) -> impl Iterator<Item = &'a Stored> {
        let found = self.containers.range((description.to_owned(), Id::new("", ""))..);
        found
            .take_while(move |it| it.0 == description)
            .map(|it| &self.objects[&it.1])
    }

    /// The Gateway of the pods' Router.
    pub(crate) fn gateway(&self) -> Option<&Stored> {
        let joins = |it: &&Stored| {
            it.spec["networks"]
                .as_array()
                .is_some_and(|it| it.iter().any(|it| *it == *self.network))
        };
        let router = self.all("Router").find(joins)?;
        self.all("Gateway").find(|it| it.spec["router"] == router.id.name)
    }

    /// The prefixes from which load balancers get external addresses.
    pub(crate) fn pool(&self) -> Vec<IpNet> {
        let pool = |it: &Stored| Vec::from_iter(it.prefixes("addressPool").chain(it.prefixes("poolAddresses")));
        self.gateway().map(pool).unwrap_or_default()
    }

    pub(crate) fn network_of(&self, address: IpAddr) -> Option<&String> {
        let has_address = |network: &&Stored| network.prefixes("subnets").any(|subnet| subnet.contains(&address));
        self.all("Network").find(has_address).map(|network| &network.id.name)
    }

    pub(crate) fn subnets(&self) -> Vec<IpNet> {
        self.all("Network").flat_map(|it| it.prefixes("subnets")).collect()
    }
}
