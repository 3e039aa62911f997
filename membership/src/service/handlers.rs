//! Dispatches incoming RPCs and join connections from the mesh.

use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use futures::TryFutureExt as _;
use futures::future::BoxFuture;
use quinn::Connection;
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;

use super::ca::enrollment::EnrollmentService;
use super::rpc;
use super::shared::state::State;
use crate::counter::Counter;
use crate::id::NodeId;
use crate::join::{self, Enrollment, Served};
use crate::mesh::{Class, Handlers, Mesh, WeakMesh};

/// Late-bound state for the handlers. The mesh accepts requests as soon as it starts, before the state exists.
#[derive(Debug, Default, Clone)]
pub(super) struct HandlerSlot(Arc<OnceLock<(Weak<State>, WeakMesh)>>);

impl HandlerSlot {
    pub(super) fn fill(&self, state: &Arc<State>, mesh: &Mesh) {
        // There is only one caller, so the slot is still empty.
        let _filled = self.0.set((Arc::downgrade(state), mesh.downgrade()));
    }

    fn get(&self) -> Option<(Arc<State>, Mesh)> {
        let (state, mesh) = self.0.get()?;
        Some((state.upgrade()?, mesh.upgrade()?))
    }

    /// The handlers run on the current runtime, not on the mesh's thread.
    pub(super) fn handlers(&self) -> Handlers {
        let (answers, joins) = ((self.clone(), Handle::current()), (self.clone(), Handle::current()));
        Handlers {
            answer: Arc::new(move |class, from, request| {
                let (slot, runtime) = answers.clone();
                let task = runtime.spawn(async move { slot.answer(class, from, request).await });
                Box::pin(AbortOnDropHandle::new(task).unwrap_or_else(|error| Err(error.to_string())))
            }),
            join: Arc::new(move |connection| {
                let (slot, runtime) = &joins;
                Box::pin(AbortOnDropHandle::new(runtime.spawn(slot.join(connection))).unwrap_or_else(drop))
            }),
        }
    }

    fn answer(&self, class: Class, from: NodeId, request: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        match (self.get(), class) {
            (None, _) => Box::pin(std::future::ready(Err("the node is starting".to_owned()))),
            (Some((state, mesh)), Class::Internal) => Box::pin(rpc::answer(state, mesh, from, request)),
            (Some((state, _)), Class::Application) => (state.handler)(from, request),
        }
    }

    fn join(&self, connection: Connection) -> BoxFuture<'static, ()> {
        let Some((state, mesh)) = self.get() else {
            return Box::pin(std::future::ready(()));
        };
        Box::pin(async move {
            let from = connection.remote_address();
            let enrollment_service: Arc<dyn Enrollment> = Arc::new(EnrollmentService {
                state,
                mesh: mesh.clone(),
            });
            match join::serve(&connection, &enrollment_service).await {
                Ok(Served::Joined(node)) => tracing::info!(%node, %from, "a node joined"),
                Ok(Served::Renewed(node)) => {
                    tracing::info!(%node, %from, "renewed the certificate of a member that the mesh had rejected");
                }
                Err(join::Denied::Superseded(_)) => mesh.refuse(
                    Counter::RefusedJoin,
                    from,
                    "it has not joined the recovered cluster; see `fabricctl status` on that host",
                ),
                Err(join::Denied::NoAnchor(_)) => tracing::debug!(%from, "referred a member to the anchors"),
                Err(denied) => mesh.refuse(Counter::RefusedJoin, from, &denied.to_string()),
            }
        })
    }
}
