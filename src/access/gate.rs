//! The gate in front of a node, which passes the requests that the client's grants cover.

use std::future::ready;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::Either;
use trine_core::node::claim::Won;
use trine_core::node::effect::SessionRef;
use trine_core::node::session_id::{self, Owner};
use trine_protocol::cluster::NodeStatus;
use trine_protocol::needs::{Action, Need};
use trine_protocol::{Command, Error, ErrorCode, Request, Response};

use crate::gateway::request_memory::RequestMemory;
use crate::gateway::{CallOptions, Credentials, Gateway, Pushes, check_sizes};

use super::Access;
use super::account::{Account, Counted, Resource};
use super::caller::Caller;

/// A request that still waits after this time costs its node only memory, so it no longer counts as in flight.
const WAITS_AFTER: Duration = Duration::from_millis(50);

/// A gateway for one client. Without an access file the gate passes everything.
#[derive(Clone, Debug)]
pub(crate) struct Gate<G> {
    gateway: G,
    client: Option<Arc<Client>>,
}

#[derive(Debug)]
struct Client {
    access: Arc<Access>,
    caller: Caller,
    /// The identity's account, and this client's connection in it; None if the client has no limits.
    account: Option<(Arc<Account>, Counted)>,
}

impl<G: Gateway> Gate<G> {
    /// The gate for clients that have not authenticated yet.
    pub(crate) fn new(gateway: G, access: Option<Arc<Access>>) -> Self {
        let client = access.map(|access| Arc::new(Client { access, caller: Caller::Anyone, account: None }));
        Self { gateway, client }
    }

    /// Whether the gate authenticates clients.
    pub(crate) fn judges(&self) -> bool {
        self.client.is_some()
    }
}

impl Client {
    async fn call<G: Gateway>(
        &self,
        gateway: &G,
        mut request: Request,
        options: CallOptions,
    ) -> Result<Response, Error> {
        // Errors and the audit log repeat the names.
        check_sizes(&mut request)?;
        let count = |(account, _): &(Arc<Account>, Counted)| self.access.count(account, Resource::Request);
        let mut counted = self.account.as_ref().map(count).transpose()?;
        // Subscribes before the grants are checked, so that no change falls between the two.
        let changes = request.effect().waits.then(|| self.access.changes());
        let needs = request.needs();
        self.access.permit(&self.caller, &needs)?;
        if needs.iter().any(is_administration) && request.command() != Command::BackupRead {
            self.access.note_administration(&self.caller, request.command().name(), &needs);
        }
        drop(needs);
        if let Request::ListRefusals(_) = request {
            return Ok(Response::ListRefusals(self.access.refusals()));
        }
        let Some(mut changes) = changes else { return gateway.call(request, options).await };
        let asked = request.clone();
        let mut called = pin!(gateway.call(request, options));
        let mut waits = pin!(async { tokio::time::sleep(WAITS_AFTER).await });
        loop {
            tokio::select! {
                biased;
                result = &mut called => return result,
                // Returning drops the call, which cancels its wait.
                Ok(()) = changes.changed() => self.access.permit(&self.caller, &asked.needs())?,
                () = &mut waits, if counted.is_some() => counted = None,
            }
        }
    }
}

/// Whether the audit log records the request although it was allowed.
fn is_administration(need: &Need<'_>) -> bool {
    let (Need::Somewhere(action) | Need::On(action, _) | Need::OnAll(action, _)) = need else { return false };
    matches!(action, Action::ClusterChange | Action::ClusterBackup | Action::QueueManage | Action::LockForce)
        // Deleting a prefix is the cache's purge.
        || matches!(need, Need::OnAll(Action::CacheWrite, _))
}

impl<G: Gateway> Gate<G> {
    /// Chooses the id of a session that the client opens, and refuses a session of another owner.
    fn check_session(&self, request: &Request, options: &mut CallOptions) -> Result<(), Error> {
        let owner = || self.client.as_ref().map_or(Owner::Unknown, |client| client.caller.owner());
        if let Request::OpenSession(_) = request {
            let random = getrandom::u64();
            let random =
                random.map_err(|error| Error::new(ErrorCode::Internal, format!("no random number: {error}")))?;
            options.session =
                Some(SessionRef { session: session_id::new(random, owner()), sequence: 0, acked_below: 0 });
        } else if let Some(used) = options.session {
            owner().check(used.session)?;
        }
        Ok(())
    }
}

impl<G: Gateway> Gateway for Gate<G> {
    fn call(&self, request: Request, mut options: CallOptions) -> impl Future<Output = Result<Response, Error>> + Send {
        if let Err(error) = self.check_session(&request, &mut options) {
            return Either::Right(Either::Left(ready(Err(error))));
        }
        match &self.client {
            None => Either::Left(self.gateway.call(request, options)),
            // Boxed, so that the future stays as small as it is without a file.
            Some(client) => Either::Right(Either::Right(Box::pin(client.call(&self.gateway, request, options)))),
        }
    }

    fn hit(&self, request: &Request) -> Option<Response> {
        if let Some(client) = &self.client {
            let has_room =
                || client.account.as_ref().is_none_or(|(account, _)| account.add(Resource::Request).1.is_ok());
            if request.command() != Command::Get
                || !client.access.allows(&client.caller, &request.needs())
                || !has_room()
            {
                return None;
            }
        }
        self.gateway.hit(request)
    }

    fn take_back(&self, won: Won) {
        self.gateway.take_back(won);
    }

    fn admit(&self, shown: &Credentials<'_>) -> Result<Option<Self>, Error> {
        let Some(client) = &self.client else { return Ok(None) };
        let access = &client.access;
        let caller = access.judge(shown)?;
        let account = match access.account(&caller) {
            Some(account) => {
                let connection = access.count(&account, Resource::Connection)?;
                Some((account, connection))
            }
            None => None,
        };
        let client = Client { access: Arc::clone(access), caller, account };
        Ok(Some(Self { gateway: self.gateway.clone(), client: Some(Arc::new(client)) }))
    }

    fn administers(&self) -> bool {
        self.client.as_ref().is_some_and(|client| client.access.administers(&client.caller))
    }

    fn memory(&self) -> Option<RequestMemory> {
        let (account, _) = self.client.as_ref()?.account.as_ref()?;
        Some(account.memory().clone())
    }

    fn has_its_share(&self) -> bool {
        let account = self.client.as_ref().and_then(|client| client.account.as_ref());
        account.is_some_and(|(account, _)| account.has_its_share())
    }

    fn permit(&self, needs: &[Need<'_>]) -> Result<(), Error> {
        self.client.as_ref().map_or(Ok(()), |client| client.access.permit(&client.caller, needs))
    }

    fn listen(&self, client: u64) -> Option<Pushes> {
        self.gateway.listen(client)
    }

    fn status(&self) -> NodeStatus {
        self.gateway.status()
    }

    fn readiness(&self) -> Result<(), String> {
        self.gateway.readiness()
    }

    fn metrics(&self) -> String {
        self.gateway.metrics()
    }
}
