//! An endpoint's metadata in three formats that cloud images read: those of OpenStack, EC2 and cloud-init's NoCloud.

use std::collections::{BTreeMap, BTreeSet};

use overlay::object::metadata::InstanceMetadata;
use serde_json::json;

use crate::reconcile::directory::Workload;

/// The document at a path. All versions of a format have the same content.
pub(super) fn find(workload: &Workload, path: &str) -> Option<String> {
    let none = InstanceMetadata::default();
    let instance = Instance {
        workload,
        data: workload.port.options.metadata.as_deref().unwrap_or(&none),
    };
    let user_data = &instance.data.user_data;
    match Vec::from_iter(path.split('/').filter(|it| !it.is_empty()))[..] {
        [] => Some("2009-04-04\nlatest".into()),
        ["openstack"] => Some("2012-08-10\nlatest".into()),
        // cloudbase-init takes a later version as the promise that it can post a password.
        ["openstack", version, ..] if !matches!(version, "2012-08-10" | "latest") => None,
        ["openstack", _] if user_data.is_empty() => Some("meta_data.json".into()),
        ["openstack", _] => Some("meta_data.json\nuser_data".into()),
        ["openstack", _, "meta_data.json"] => Some(instance.openstack()),
        ["openstack", _, "user_data"] | [_, "user-data"] => Some(user_data.clone()).filter(|it| !it.is_empty()),
        [_, "meta-data", ref rest @ ..] => instance.ec2(&rest.join("/")),
        ["meta-data"] => Some(instance.nocloud()),
        ["user-data"] => Some(user_data.clone()),
        // NoCloud retries a missing document for several seconds.
        ["vendor-data" | "network-config"] => Some(String::new()),
        _ => None,
    }
}

struct Instance<'a> {
    workload: &'a Workload,
    data: &'a InstanceMetadata,
}

impl Instance<'_> {
    /// It is the same on every host, so that a migrated guest does not take itself for a new one.
    fn id(&self) -> String {
        format!("{}.{}", self.workload.name, self.workload.domain)
    }

    fn host_name(&self) -> String {
        format!("{}.{}", self.workload.name, self.workload.network.zone)
    }

    fn keys(&self) -> impl Iterator<Item = (usize, &str)> {
        self.data.ssh_keys.iter().map(|it| it.as_str()).enumerate()
    }

    fn openstack(&self) -> String {
        let keys = BTreeMap::from_iter(self.keys().map(|(index, key)| (format!("key-{index}"), key)));
        let name = &self.workload.name;
        json!({"uuid": self.id(), "name": name, "hostname": self.host_name(), "public_keys": keys, "launch_index": 0})
            .to_string()
    }

    fn nocloud(&self) -> String {
        json!({"instance-id": self.id(), "local-hostname": self.host_name(), "public-keys": self.data.ssh_keys})
            .to_string()
    }

    /// A value, or the listing of a directory.
    fn ec2(&self, path: &str) -> Option<String> {
        if path == "public-keys" && !self.data.ssh_keys.is_empty() {
            return Some(Vec::from_iter(self.keys().map(|(index, _)| format!("{index}=key-{index}"))).join("\n"));
        }
        let address = self.workload.port.addresses.keys().find(|it| it.is_ipv4());
        let mut values = BTreeMap::from([
            ("ami-launch-index".to_owned(), "0".to_owned()),
            // CirrOS waits for an ID with this prefix.
            ("instance-id".to_owned(), format!("i-{}", self.id())),
            ("hostname".to_owned(), self.host_name()),
            ("local-hostname".to_owned(), self.host_name()),
            ("mac".to_owned(), self.workload.port.mac.to_string()),
        ]);
        values.extend(address.map(|it| ("local-ipv4".to_owned(), it.to_string())));
        values.extend(
            self.keys()
                .map(|(index, key)| (format!("public-keys/{index}/openssh-key"), format!("{key}\n"))),
        );
        values.remove(path).or_else(|| {
            let directory = if path.is_empty() {
                String::new()
            } else {
                format!("{path}/")
            };
            let below = values.keys().filter_map(|it| it.strip_prefix(&directory));
            let entries = BTreeSet::from_iter(below.filter_map(|it| it.split_inclusive('/').next()));
            Some(Vec::from_iter(entries).join("\n")).filter(|it| !it.is_empty())
        })
    }
}
