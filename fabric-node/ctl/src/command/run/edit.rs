//! `edit`: changes an object in the user's editor.

use std::io::Write;
use std::{env, fs, process};

use fabric_client::types::{Apply, Object};

use super::{Session, object_path};
use crate::args::NamedArgs;
use crate::command::files;
use crate::error::Problem;
use crate::output::{export, show};

impl<O: Write, E: Write> Session<'_, O, E> {
    pub(super) async fn edit(&mut self, args: NamedArgs) -> Result<(), Problem> {
        let object: Object = self
            .client
            .get(&format!("{}?programmed=false", object_path(&args)?))
            .await?;
        // The version makes the apply fail if someone else changes the object meanwhile.
        let original = format!(
            "version: {}\n{}",
            object.version,
            show::yaml(&export::Manifest::of(&object))?
        );
        let mut path = tempfile::NamedTempFile::with_suffix(".yaml")?.into_temp_path();
        fs::write(&path, &original)?;
        let editor = ["VISUAL", "EDITOR"]
            .iter()
            .flat_map(env::var)
            .find(|editor| !editor.is_empty());
        let editor = editor.as_deref().unwrap_or("vi");
        let status = process::Command::new("sh")
            .args(["-c", &format!("{editor} \"$1\""), "sh"])
            .arg(&path)
            .status()?;
        if !status.success() {
            return Err(Problem::Usage(format!(
                "the editor {editor} failed ({status}); nothing was changed"
            )));
        }
        let edited = fs::read(&path)?;
        if edited == original.as_bytes() || edited.trim_ascii().is_empty() {
            return self.warn(&["nothing was changed".to_owned()]);
        }
        let apply = async {
            let manifests = files::read(&[path.to_path_buf()], false)?;
            Ok::<_, Problem>(
                self.client
                    .apply(&Apply {
                        manifests,
                        ..Apply::default()
                    })
                    .await?,
            )
        };
        let answer = apply.await;
        if answer.is_err() {
            path.disable_cleanup(true);
            self.warn(&[format!("your changes are kept in {}", path.display())])?;
        }
        self.applied(answer?, 0)
    }
}
