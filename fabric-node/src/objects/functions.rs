//! Loads, lists and removes this host's functions.

use datapath::{FunctionError, LoadedFunction};
use membership::id::{IdError, Label};

use crate::api::types::error::{ApiError, Code};
use crate::api::types::{FailMode, Function, FunctionHook, FunctionLoad, FunctionRemoved};
use crate::reconcile::{FunctionFile, Handle};

pub(crate) async fn list(reconcile: &Handle) -> Result<Vec<Function>, ApiError> {
    let functions = reconcile.functions().await?.map_err(|error| api_error(&error))?;
    Ok(functions.into_iter().map(to_api).collect())
}

pub(crate) async fn load(reconcile: &Handle, load: FunctionLoad) -> Result<Function, ApiError> {
    let label = |text: &str| {
        text.parse()
            .map_err(|error: IdError| ApiError::bad_request(error.to_string()))
    };
    if !load.path.is_absolute() {
        let message = format!(
            "{} is not an absolute path on this host: it must start with /",
            load.path.display()
        );
        return Err(ApiError::bad_request(message));
    }
    let file = FunctionFile {
        domain: label(&load.domain)?,
        name: label(&load.name)?,
        hook: match load.hook {
            FunctionHook::Flow => datapath::FunctionHook::Flow,
            FunctionHook::Packet => datapath::FunctionHook::Packet,
        },
        fail: match load.fail {
            FailMode::Open => datapath::FailMode::Open,
            FailMode::Closed => datapath::FailMode::Closed,
        },
        path: load.path,
    };
    let loaded = reconcile.load_function(file).await?;
    loaded.map(to_api).map_err(|error| api_error(&error))
}

pub(crate) async fn remove(reconcile: &Handle, domain: &Label, name: &Label) -> Result<FunctionRemoved, ApiError> {
    let removed = reconcile.remove_function(domain.clone(), name.clone()).await?;
    removed.map_err(|error| api_error(&error))?;
    Ok(FunctionRemoved {
        domain: domain.to_string(),
        name: name.to_string(),
    })
}

fn to_api(function: LoadedFunction) -> Function {
    Function {
        domain: function.domain.to_string(),
        name: function.name.to_string(),
        hook: match function.hook {
            datapath::FunctionHook::Flow => FunctionHook::Flow,
            datapath::FunctionHook::Packet => FunctionHook::Packet,
        },
        position: function.position,
        fail: match function.fail {
            datapath::FailMode::Open => FailMode::Open,
            datapath::FailMode::Closed => FailMode::Closed,
        },
        failures: function.failures,
        digest: function.digest.iter().map(|byte| format!("{byte:02x}")).collect(),
    }
}

fn api_error(error: &FunctionError) -> ApiError {
    let code = match error {
        FunctionError::NoDomain(_) | FunctionError::NoFunction { .. } => Code::NotFound,
        FunctionError::File { .. } => Code::BadRequest,
        FunctionError::Datapath(_) => Code::Internal,
        FunctionError::Succession => Code::TryAgain,
        _ => Code::Refused,
    };
    ApiError::new(code, error.to_string())
}
