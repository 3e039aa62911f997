//! The CA files in an anchor's data directory. Each CA has a slot with its key, its certificate and the configuration
//! that it was prepared for. Which roots are trusted is decided elsewhere.

use bytes::Bytes;

use super::{DataDir, DataDirError, temp_name};
use crate::consensus::config_change::{ANCHORS_MAX, ROOTS_MAX};
use crate::pki::identity::NodeKey;
use crate::record::Digest;

/// CA slots: two for trusted roots, plus one for each anchor that may prepare a root concurrently.
pub(super) const CA_SLOTS: usize = ROOTS_MAX + ANCHORS_MAX;

/// A CA's key and certificate (DER).
#[derive(Debug)]
pub(crate) struct AuthorityFiles {
    pub(crate) key: NodeKey,
    pub(crate) certificate: Bytes,
    /// For a CA prepared for a rotation, the digest of the anchors and roots that it is bound to.
    pub(crate) made_for: Option<Digest>,
}

/// The file names of one CA slot. The key marks the slot as used, so it is written last and removed first.
#[derive(Debug)]
struct CaSlot {
    key: String,
    certificate: String,
    made_for: String,
}

impl CaSlot {
    fn all() -> impl Iterator<Item = Self> {
        (1..=CA_SLOTS).map(|number| {
            let stem = if number == 1 {
                "authority".to_owned()
            } else {
                format!("authority-{number}")
            };
            Self {
                key: format!("{stem}.key"),
                certificate: format!("{stem}.der"),
                made_for: format!("{stem}.for"),
            }
        })
    }

    fn files(&self) -> [&str; 3] {
        [&self.key, &self.certificate, &self.made_for]
    }
}

impl DataDir {
    /// Stores a CA in its existing slot, or in a free one.
    pub(crate) fn store_authority(&self, authority: &AuthorityFiles) -> Result<(), DataDirError> {
        let (mut own, mut free) = (None, None);
        for place in CaSlot::all() {
            match self.authority(&place)? {
                Some(held) if held.certificate == authority.certificate => own = Some(place),
                Some(_) => {}
                None => free = free.or(Some(place)),
            }
        }
        let place = own.or(free).ok_or_else(|| DataDirError::Full(self.0.clone()))?;
        self.write_authority(&place, authority)
    }

    /// Removes the CA with this certificate.
    pub(crate) fn drop_authority(&self, certificate: &[u8]) -> Result<(), DataDirError> {
        for place in CaSlot::all() {
            let held = self.authority(&place)?;
            if held.is_some_and(|held| held.certificate == certificate) {
                self.clear(&place)?;
            }
        }
        Ok(())
    }

    /// Removes all CAs, for example when the node stops being an anchor.
    pub(crate) fn drop_authorities(&self) -> Result<(), DataDirError> {
        CaSlot::all().try_for_each(|place| self.clear(&place))
    }

    /// Removes temporary CA files left by a crash.
    pub(crate) fn drop_authority_drafts(&self) -> Result<(), DataDirError> {
        for place in CaSlot::all() {
            for name in place.files() {
                self.remove(&temp_name(name))?;
            }
        }
        Ok(())
    }

    /// Removes a slot's files, the key first, and any temporary files left by a crash.
    fn clear(&self, place: &CaSlot) -> Result<(), DataDirError> {
        for name in place.files() {
            self.remove(name)?;
            self.remove(&temp_name(name))?;
        }
        Ok(())
    }

    /// Reads all stored CAs.
    pub(super) fn authorities(&self) -> Result<Vec<AuthorityFiles>, DataDirError> {
        let held = CaSlot::all().map(|place| self.authority(&place));
        held.filter_map(Result::transpose).collect()
    }

    fn authority(&self, place: &CaSlot) -> Result<Option<AuthorityFiles>, DataDirError> {
        let Some(key) = self.key(&place.key)? else {
            return Ok(None);
        };
        let made_for = self.read(&place.made_for)?.and_then(|bytes| bytes.try_into().ok());
        Ok(Some(AuthorityFiles {
            key,
            certificate: self.required(&place.certificate)?,
            made_for: made_for.map(Digest),
        }))
    }

    fn write_authority(&self, place: &CaSlot, authority: &AuthorityFiles) -> Result<(), DataDirError> {
        self.clear(place)?;
        self.write(&place.certificate, &authority.certificate)?;
        if let Some(made_for) = authority.made_for {
            self.write(&place.made_for, &made_for.0)?;
        }
        self.write_key(&place.key, &authority.key)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::super::tests::files;
    use super::*;

    #[test]
    fn authorities_are_stored_and_removed_independently() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = DataDir::at(dir.path());
        let mut files = files();
        let first = files.authorities.remove(0);
        data_dir.create_node(&files).unwrap();
        let made = |certificate: &'static [u8]| AuthorityFiles {
            key: NodeKey::generate(),
            certificate: Bytes::from_static(certificate),
            made_for: Some(Digest([7; 32])),
        };
        let (second, third) = (made(b"second"), made(b"third"));
        let held = || {
            let held = data_dir.node().unwrap().unwrap().authorities.into_iter();
            held.map(|held| (held.key.public(), held.certificate, held.made_for))
                .collect::<Vec<_>>()
        };
        let summary = |files: &AuthorityFiles| (files.key.public(), files.certificate.clone(), files.made_for);
        for authority in [&first, &second, &second] {
            data_dir.store_authority(authority).unwrap();
        }
        assert_eq!(held(), [summary(&first), summary(&second)]);
        data_dir.drop_authority(b"third").unwrap();
        data_dir.drop_authority(&first.certificate).unwrap();
        assert_eq!(held(), [summary(&second)]);
        // A crash between writing the certificate and the key leaves the slot unused.
        data_dir.write("authority.der", &third.certificate).unwrap();
        assert_eq!(held(), [summary(&second)]);
        data_dir.store_authority(&third).unwrap();
        assert_eq!(held(), [summary(&third), summary(&second)]);
        // There are enough slots for every anchor to prepare a CA concurrently.
        let further: Vec<Bytes> = (0..CA_SLOTS)
            .map(|n| Bytes::from(vec![0, u8::try_from(n).unwrap()]))
            .collect();
        for (at, certificate) in further.into_iter().enumerate() {
            let files = AuthorityFiles {
                certificate,
                ..made(b"")
            };
            let kept = data_dir.store_authority(&files);
            assert_eq!(kept.is_ok(), at + 2 < CA_SLOTS, "{kept:?}");
        }
        assert_eq!(held().len(), CA_SLOTS);
        // A crash while writing a key leaves a temporary file.
        data_dir.write(&temp_name("authority.key"), b"key").unwrap();
        data_dir.write(&temp_name("authority-2.key"), b"key").unwrap();
        data_dir.drop_authority(&third.certificate).unwrap();
        assert!(!data_dir.0.join(temp_name("authority.key")).exists());
        data_dir.drop_authorities().unwrap();
        assert!(held().is_empty());
        let left = fs::read_dir(dir.path()).unwrap();
        assert!(
            left.map(|entry| entry.unwrap().file_name())
                .all(|name| !name.to_string_lossy().contains("authority"))
        );
    }
}
