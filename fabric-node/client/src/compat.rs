//! Deprecated names of earlier releases, which `backup` re-exports.

#[deprecated = "renamed to `Header`"]
pub type Head = crate::backup::Header;
#[deprecated = "renamed to `SavedVersion`"]
pub type Saved = crate::backup::SavedVersion;
