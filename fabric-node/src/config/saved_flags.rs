//! Saves the flags of `init` and `join` in the data directory, because an init system starts `run` without them. The
//! configuration file and the flags of `run` override them, key by key. Values from the configuration file are not
//! saved, because it is read at every start.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::{API_PORT, Address, AdvertisedAddress, Config, ConfigError};
use crate::private_file;

/// Name of the file in the data directory.
const FILE: &str = "settings.toml";
/// The version of the file format.
const VERSION: u32 = 1;
/// Largest file that is read, in bytes.
const FILE_MAX: u64 = 64 * 1024;
const HEAD: &str = "# Flags that `fabric-node init` or `join` was given, kept for `run`. The configuration file and flags of `run` win.\n";

/// The saved flags. Those that were not given are unset.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SavedFlags {
    /// `mesh.listen`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listen: Option<Address>,
    /// `mesh.advertise`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub advertise: Vec<AdvertisedAddress>,
    /// `api.socket`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub socket: Option<PathBuf>,
    /// `api.https`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub https: Option<Address<API_PORT>>,
}

/// The part of the file that all format versions share.
#[derive(Deserialize)]
struct Head {
    version: u32,
}

#[derive(Serialize, Deserialize)]
struct Content {
    version: u32,
    #[serde(default)]
    given: SavedFlags,
}

impl SavedFlags {
    /// Reads the saved flags from a data directory. A missing file means that none are set.
    pub fn read(data: &Path) -> Result<Self, ConfigError> {
        let path = data.join(FILE);
        let mut text = String::new();
        let read = File::open(&path).and_then(|file| file.take(FILE_MAX).read_to_string(&mut text));
        match read {
            Ok(_) => Self::parse(&path, &text),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            Err(source) => Err(ConfigError::Read { path, source }),
        }
    }

    /// Deletes the saved flags.
    pub fn remove(data: &Path) -> io::Result<()> {
        private_file::remove(data, FILE)
    }

    /// Writes the file atomically and durably.
    pub fn write(&self, data: &Path) -> Result<(), ConfigError> {
        let path = data.join(FILE);
        let content = Content {
            version: VERSION,
            given: self.clone(),
        };
        let text = toml::to_string(&content).map_err(|error| ConfigError::Invalid {
            path: path.clone(),
            message: error.to_string(),
        })?;
        private_file::write(data, FILE, (HEAD.to_owned() + &text).as_bytes())
            .map_err(|source| ConfigError::Read { path, source })
    }

    /// Applies the saved flags to `config` for each key that the configuration file, `text`, does not set.
    #[must_use]
    pub(super) fn fill_unset(self, mut config: Config, text: &str) -> Config {
        let file: toml::Table = text.parse().unwrap_or_default();
        let silent = |section: &str, key: &str| file.get(section).and_then(|keys| keys.get(key)).is_none();
        if let Some(listen) = self.listen.filter(|_| silent("mesh", "listen")) {
            config.mesh.listen = listen;
        }
        if silent("mesh", "advertise") {
            config.mesh.advertise = self.advertise;
        }
        if let Some(socket) = self.socket.filter(|_| silent("api", "socket")) {
            config.api.socket = socket;
        }
        if silent("api", "https") {
            config.api.https = self.https;
        }
        config
    }

    pub(crate) fn parse(path: &Path, text: &str) -> Result<Self, ConfigError> {
        let invalid = |error: toml::de::Error| ConfigError::Invalid {
            path: path.to_owned(),
            message: error.to_string().trim_end().to_owned(),
        };
        let head: Head = toml::from_str(text).map_err(invalid)?;
        if head.version != VERSION {
            return Err(ConfigError::Version {
                path: path.to_owned(),
                found: head.version,
                known: VERSION,
            });
        }
        toml::from_str(text)
            .map(|content: Content| content.given)
            .map_err(invalid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    fn given() -> SavedFlags {
        SavedFlags {
            listen: "192.0.2.1:5".parse().ok(),
            advertise: vec![
                "198.51.100.1".parse().expect("an address"),
                "[2001:db8::1]:9".parse().expect("an address"),
            ],
            socket: Some(PathBuf::from("/s")),
            https: "192.0.2.1".parse().ok(),
        }
    }

    fn load(file: &str, kept: &SavedFlags) -> Config {
        let dir = tempfile::tempdir().expect("a directory");
        kept.write(dir.path()).expect("written");
        let path = dir.path().join("node.toml");
        fs::write(&path, file).expect("written");
        Config::load(Some(&path), Some(dir.path())).expect("valid")
    }

    #[test]
    fn run_uses_flags_saved_by_init() {
        let config = load("[log]\nlevel = \"warn\"\n", &given());
        let mut wanted = Config::default();
        wanted.log.level = "warn".to_owned();
        wanted.mesh.listen = given().listen.expect("given");
        wanted.mesh.advertise = given().advertise;
        (wanted.api.socket, wanted.api.https) = (PathBuf::from("/s"), given().https);
        assert_eq!(config, wanted);
        assert_eq!(load("", &SavedFlags::default()), Config::default());
    }

    #[test]
    fn config_file_overrides_saved_flags_per_key() {
        let file = "[mesh]\nlisten = \"[::]:7790\"\nadvertise = []\n[api]\nsocket = \"/run/fabric/api.sock\"\n";
        let mut wanted = Config::default();
        wanted.api.https = given().https;
        assert_eq!(load(file, &given()), wanted, "an explicit default value overrides too");
        let config = load("[mesh]\nlisten = \"192.0.2.7\"\n", &given());
        assert_eq!(config.mesh.listen.to_string(), "192.0.2.7:7790");
        assert_eq!(config.mesh.advertise, given().advertise);
    }

    #[test]
    fn invalid_file_is_refused_with_explanation() {
        let dir = tempfile::tempdir().expect("a directory");
        for (text, expected) in [
            ("version = 2\n[other]\nx = 1\n", "format 2"),
            ("version = 1\n[given]\nlissten = \"::\"\n", "lissten"),
            (
                "version = 1\n[given]\nlisten = \"host\"\n",
                "\"host\" is not an address",
            ),
            ("", "version"),
        ] {
            fs::write(dir.path().join(FILE), text).expect("written");
            let error = SavedFlags::read(dir.path()).expect_err(text).to_string();
            assert!(error.contains(FILE) && error.contains(expected), "{error}");
        }
    }
}
