//! Deprecated names of earlier releases. Each module here is re-exported by the module that had these names.

use crate::Problem;
use crate::args::Output;

pub(crate) mod ctl_args_usage {
    #[deprecated = "renamed to `exit_with_usage`"]
    pub fn end(error: &clap::Error) -> ! {
        crate::args::usage::exit_with_usage(error)
    }
}

pub(crate) mod ctl {
    use std::path::Path;

    use crate::Problem;

    #[deprecated = "renamed to `node_id_at_socket`"]
    pub async fn node_behind(socket: &Path) -> Result<String, Problem> {
        crate::command::run::node_id_at_socket(socket).await
    }
}

impl Problem {
    #[deprecated = "renamed to `formatted`"]
    pub fn told(&self, output: Output) -> String {
        self.formatted(output)
    }
}
