//! The `backup` command, which leaves a complete, verified file or none.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use fabric_client::backup::{self, Backup};
use fabric_client::{Client, Method, REQUEST_TIMEOUT};
use serde::Serialize;

use crate::args::BackupArgs;
use crate::error::Problem;

/// The summary of a written backup.
#[derive(Debug, Serialize)]
pub(crate) struct BackupSummary {
    file: String,
    cluster: String,
    cluster_name: String,
    taken: String,
    domains: usize,
    objects: u64,
}

impl BackupSummary {
    /// The human-readable form.
    pub(crate) fn text(&self) -> String {
        let Self {
            file,
            cluster,
            cluster_name,
            taken,
            domains,
            objects,
        } = self;
        format!(
            "{file}: {objects} objects of {domains} domains of cluster {cluster_name} ({cluster}) as of {taken}\n\
             create a new cluster from it with: fabric-node init --restore {file}"
        )
    }
}

/// Downloads a backup, verifies it and moves it into place.
pub(super) async fn make(client: &Client, args: &BackupArgs) -> Result<BackupSummary, Problem> {
    let wrong = |message: String| Problem::File {
        path: args.file.clone(),
        message,
    };
    if args.file.as_os_str() == "-" {
        return Err(wrong(
            "a backup is written to a file, not to standard output".to_owned(),
        ));
    }
    if !args.force && args.file.symlink_metadata().is_ok() {
        return Err(wrong(
            "the file already exists; name another file, or give --force".to_owned(),
        ));
    }
    let draft = TempFile::beside(&args.file).map_err(|error| wrong(error.to_string()))?;
    let mut file = draft.create().map_err(|error| wrong(error.to_string()))?;
    let response = client.open(Method::GET, "/v1/backup", Bytes::new()).await?;
    super::download::copy(response, REQUEST_TIMEOUT, &mut file).await?;
    let read = draft.check().map_err(|error| match error {
        backup::BackupError::Truncated(_) => {
            Problem::Silent("the daemon closed the connection during the backup".to_owned())
        }
        other => wrong(format!("the daemon sent an invalid backup: {other}")),
    })?;
    file.sync_all().map_err(|error| wrong(error.to_string()))?;
    draft.finish(&args.file).map_err(|error| wrong(error.to_string()))?;
    let Backup { head, objects, .. } = &read;
    Ok(BackupSummary {
        file: args.file.display().to_string(),
        cluster: head.cluster.clone(),
        cluster_name: head.cluster_name.clone(),
        taken: head.taken.clone(),
        domains: read.domains(),
        objects: *objects,
    })
}

/// The temporary file of an unfinished backup, deleted on drop.
struct TempFile(PathBuf);

impl TempFile {
    fn beside(file: &Path) -> io::Result<Self> {
        let name = file.file_name().ok_or(io::ErrorKind::IsADirectory)?;
        let mut draft = std::ffi::OsString::from(".");
        draft.push(name);
        draft.push(format!(".{}.draft", std::process::id()));
        Ok(Self(file.with_file_name(draft)))
    }

    /// Creates the file with mode 0600.
    fn create(&self) -> io::Result<File> {
        let mut options = OpenOptions::new();
        options.write(true).create_new(true).mode(0o600).open(&self.0)
    }

    fn check(&self) -> Result<Backup, backup::BackupError> {
        backup::read(BufReader::new(File::open(&self.0)?))
    }

    fn finish(self, file: &Path) -> io::Result<()> {
        fs::rename(&self.0, file)?;
        let parent = file.parent().filter(|parent| !parent.as_os_str().is_empty());
        File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
    }
}

impl Drop for TempFile {
    fn drop(&mut self) {
        // Removes a partial download. After `finish`, the file has already been renamed.
        let _gone = fs::remove_file(&self.0);
    }
}
