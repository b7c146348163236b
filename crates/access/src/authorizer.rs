//! The authorizer in front of a node, which passes the requests that the client's permissions cover.

use std::collections::BTreeMap;
use std::future::ready;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, Either};
use futures_util::stream::{self, BoxStream, StreamExt};
use trine_gateway::inquiry::{ClientPermissions, Inquired, Question};
use trine_gateway::request_memory::RequestMemory;
use trine_gateway::vitals::{ClientTroubles, Vitals};
use trine_gateway::{CallOptions, Credentials, Gateway, OwnMemory, Pushes, check_sizes};
use trine_protocol::cache::{KeyWrite, Put};
use trine_protocol::cluster::{NodeStatus, Role};
use trine_protocol::handshake::offers::{Greeting, SessionOffer};
use trine_protocol::needs::{Action, Need};
use trine_protocol::new_work::NewWork;
use trine_protocol::operations::{Call, probe};
use trine_protocol::placement::partition;
use trine_protocol::queue::{Feed, Feeds, JobCalled, QueueNames, ShowJob, WhichJob};
use trine_protocol::{Command, Error, ErrorCode, Request, Response};
use trine_replica::Roster;
use trine_replica::claim::Won;
use trine_replica::effect::SessionRef;
use trine_replica::session_id::{self, Owner};
use trine_runtime::clock;
use trine_runtime::mutex::Mutex;
use trine_settings::Anonymous;

use super::account::{Account, Counted, Resource};
use super::caller::{Admission, Caller};
use super::calls::Calls;
use super::file::Mode;
use super::listing::{self, is_listing};
use super::{Access, Rules, composed, troubles};

/// A request that still waits after this time costs its node only memory, so it no longer counts as in flight.
const WAITS_AFTER: Duration = Duration::from_millis(50);

/// A gateway for one client. On a node without credentials it checks nothing, but still drops the message
/// headers that only the cluster may set.
#[derive(Clone, Debug)]
pub struct Authorizer<G> {
    gateway: G,
    client: Option<Arc<Client>>,
    /// Whether the node, and not the client, names the headers of messages.
    trusts_headers: bool,
}

#[derive(Debug)]
struct Client {
    access: Arc<Access>,
    /// The rule of the client's port.
    anonymous: Anonymous,
    admission: Admission,
    /// The rules at the client's admission or last review.
    reviewed: Mutex<Arc<Rules>>,
    /// The identity's account, and this client's connection in it; None if the client has no limits.
    account: Option<(Arc<Account>, Counted)>,
}

impl<G: Gateway> Authorizer<G> {
    /// The authorizer of an open port, for clients that have not authenticated yet.
    pub fn new(gateway: G, access: Option<Arc<Access>>) -> Self {
        match access {
            Some(access) => Self::of_port(gateway, access, Anonymous::Admitted),
            None => Self { gateway, client: None, trusts_headers: false },
        }
    }

    /// The same for a port with any rule.
    pub fn of_port(gateway: G, access: Arc<Access>, anonymous: Anonymous) -> Self {
        let reviewed = Mutex::new(access.rules());
        let client = Client { access, anonymous, admission: Caller::Anyone.into(), reviewed, account: None };
        Self { gateway, client: Some(Arc::new(client)), trusts_headers: false }
    }

    /// Keeps the message headers that only the cluster may set. For a front end that sets them itself, and lets no
    /// client do so.
    pub fn trusting_headers(self) -> Self {
        Self { trusts_headers: true, ..self }
    }

    /// Whether the authorizer authenticates clients.
    pub fn judges(&self) -> bool {
        self.client.is_some()
    }
}

impl Client {
    /// Whether the port still admits the client, if that has shown no credentials.
    fn check_port(&self) -> Result<(), Error> {
        if self.admission.caller == Caller::Anyone { self.access.check_anonymous(self.anonymous) } else { Ok(()) }
    }

    fn permit(&self, needs: &[Need<'_>]) -> Result<(), Error> {
        self.check_port()?;
        self.access.permit(&self.admission.caller, needs).map_err(|mut error| {
            if self.admission.ignores_credentials {
                error.message += ". Its certificate says who it is, so its credentials are ignored";
            }
            error
        })
    }

    /// Whether no permission and no limit applies to the client, whatever changes.
    fn is_unrestricted(&self) -> bool {
        self.access.may_do_everything(&self.admission.caller) && self.check_port().is_ok()
    }

    /// Whether a request has nothing to check, to hide or to record, as most have in a cluster with only a secret.
    fn passes_directly(&self, request: &Request) -> bool {
        self.is_unrestricted()
            && !matches!(request, Request::ListRefusals(_))
            && !request.needs().iter().any(is_administration)
    }

    /// The permissions that a request needs. A backup begins with `WriteBackAll`, which changes no value, so the
    /// permission for backups allows that command too.
    fn needs<'a>(&self, request: &'a Request) -> Vec<Need<'a>> {
        // The permission for queue `a` covers its partition `a#1`, but not names such as `a#1#2`, which a ranking
        // within `a#1` would include.
        if let Request::RankQueues(rank) = request
            && let Some(QueueNames::Whole(queue)) = &rank.within
            && partition(queue).is_some()
        {
            return vec![Need::OnAll(Action::QueueLook, queue)];
        }
        let (own, backup) = (request.needs(), [Need::Somewhere(Action::ClusterBackup)]);
        let backs_up =
            request.command() == Command::WriteBackAll && self.access.allows(&self.admission.caller, &backup);
        if backs_up { backup.to_vec() } else { own }
    }

    /// Whether an answer may name this queue.
    fn may_look(&self, queue: &str) -> bool {
        self.access.rules().mode == Mode::Observe
            || self.access.allows(&self.admission.caller, &[Need::On(Action::QueueLook, queue)])
    }

    /// Whether the client may read the record that has the result of this job.
    fn may_read_result(&self, gateway: &impl Gateway, show: &ShowJob) -> bool {
        let (WhichJob::Id(id), Ok(ring)) = (&show.job, gateway.ring()) else { return false };
        self.access.allows(&self.admission.caller, &[Need::On(Action::CacheRead, &ring.record_key(&show.queue, *id))])
    }

    /// What a job puts out is as private as its result. So a client that is not its consumer needs the permission for that.
    fn permit_job_data(&self, gateway: &impl Gateway, request: &Request) -> Result<(), Error> {
        let (queue, id) = match request {
            Request::ReadEvents(read) if !read.as_consumer => (&read.queue, read.id),
            Request::ReadJobValue(read) if !read.is_of_consumer() => (&read.queue, read.id),
            _ => return Ok(()),
        };
        let key = gateway.ring()?.record_key(queue, id);
        self.permit(&[Need::On(Action::CacheRead, &key)])
    }

    /// Leaves only the kind and the count of each source that the client may not look at.
    fn hide_sources(&self, feeds: &mut Feeds) {
        for feed in feeds.feeds.iter_mut().filter(|feed| feed.kind != Feed::SCHEDULE && !self.may_look(&feed.name)) {
            feed.name.clear();
            // What follows the code of an error may name the source.
            feed.error.truncate(feed.error.find(':').unwrap_or(feed.error.len()));
        }
    }

    /// Takes the quotas of other identities out of a status, which needs no permission.
    fn hide_quotas(&self, status: &mut NodeStatus) {
        if !self.access.administers(&self.admission.caller) {
            let payer = self.access.payer(&self.admission.caller);
            status.near_limits.retain(|near| near.identity.is_empty() || near.identity == payer.identity().as_str());
        }
    }

    /// Takes the names of other clients out of a node's vitals, which need only `node:metrics`.
    fn hide_troubles(&self, vitals: &mut Vitals) {
        if !self.access.allows(&self.admission.caller, &[Need::Somewhere(Action::ClusterAccess)]) {
            vitals.clients = ClientTroubles::default();
        }
    }

    /// The same for the JSON of all nodes' vitals.
    fn hide_troubles_in(&self, json: &mut String) {
        let mut measured: BTreeMap<String, Vitals> = serde_json::from_str(json).unwrap_or_default();
        measured.values_mut().for_each(|vitals| self.hide_troubles(vitals));
        *json = serde_json::to_string(&measured).unwrap_or_default();
    }

    /// Counts the fill lease in an answer, and takes it back if the identity has used up its quota.
    fn count_fill(&self, gateway: &impl Gateway, request: &Request, response: Response) -> Result<Response, Error> {
        if let (Request::GetOrFill(get), Response::GetOrFill(filling), Some((account, _))) =
            (request, &response, &self.account)
            && filling.token != 0
            && let Err(error) =
                self.access.fill_leases.add(account.identity(), &get.key, clock::mono_us(), get.lease_ms)
            && self.access.rules().mode == Mode::Enforce
        {
            gateway.take_back(Won::Fill { key: get.key.clone(), token: filling.token });
            return Err(error);
        }
        Ok(response)
    }

    fn uncount_fill(&self, key: &str) {
        if let Some((account, _)) = &self.account {
            self.access.fill_leases.remove(account.identity(), key);
        }
    }

    fn uncount_used_fills(&self, request: &Request) {
        let uncount = |put: &Put| {
            if put.fill != 0 {
                self.uncount_fill(&put.key);
            }
        };
        match request {
            Request::Put(put) => uncount(put),
            Request::MultiPut(multi) => multi.puts.iter().for_each(uncount),
            Request::WriteKeys(keys) => keys.writes.iter().filter_map(KeyWrite::put).for_each(uncount),
            _ => {}
        }
    }

    async fn call<G: Gateway>(
        &self,
        gateway: &G,
        mut request: Request,
        mut options: CallOptions,
    ) -> Result<Response, Error> {
        // Sizes are checked first, because errors and the audit log quote the request's names.
        check_sizes(&mut request)?;
        options.payer = self.access.payer(&self.admission.caller);
        let count = |(account, _): &(Arc<Account>, Counted)| self.access.count(account, Resource::Request);
        // New work waits for its turn instead. If it counted here, a flood would get its own renewals refused.
        let limited = self.account.as_ref().filter(|_| NewWork::of(&request).is_none());
        let mut counted = limited.map(count).transpose()?;
        if is_listing(&request)
            && let Some(visible) = self.access.visible(&self.admission.caller, &request)
        {
            return match self.access.rules().mode {
                Mode::Enforce => visible.list(&WithOptions(gateway, &options), &request, options.deadline).await,
                Mode::Observe => gateway.call(request, options).await,
            };
        }
        // Subscribes before the permissions are checked, so that no change falls between the two.
        let changes = request.effect().waits.then(|| self.access.changes());
        let needs = self.needs(&request);
        self.permit(&needs)?;
        self.permit_job_data(gateway, &request)?;
        if needs.iter().any(is_administration) && request.command() != Command::BackupRead {
            self.access.note_administration(&self.admission.caller, &request, &needs);
        }
        drop(needs);
        if let Request::ListRefusals(_) = request {
            return Ok(Response::ListRefusals(self.access.refusals()));
        }
        if let Request::ListSources(list) = request {
            let node = WithOptions(gateway, &options);
            let listed = listing::sources(&node, list, |queue| self.may_look(queue));
            return Box::pin(listed).await.map(Response::ListSources);
        }
        if let Request::ShowJob(show @ ShowJob { with_result: true, .. }) = &mut request {
            show.with_result = self.may_read_result(gateway, show);
        }
        // The client may name any queue here.
        if let Request::ListFeeds(list) = &mut request
            && !self.may_look(&list.dead_to)
        {
            list.dead_to.clear();
        }
        if matches!(request, Request::Status(_) | Request::Survey(_) | Request::ListFeeds(_) | Request::Examine(_)) {
            let mut response = gateway.call(request, options).await?;
            match &mut response {
                Response::Status(status) => self.hide_quotas(status),
                Response::Examine(examined) => self.hide_troubles_in(&mut examined.vitals),
                Response::ListFeeds(feeds) => self.hide_sources(feeds),
                Response::Survey(surveyed) => surveyed.nodes.iter_mut().for_each(|status| self.hide_quotas(status)),
                _ => {}
            }
            return Ok(response);
        }
        self.uncount_used_fills(&request);
        let Some(mut changes) = changes else { return gateway.call(request, options).await };
        let asked = request.clone();
        let mut called = pin!(gateway.call(request, options));
        let mut waits = pin!(async { tokio::time::sleep(WAITS_AFTER).await });
        loop {
            tokio::select! {
                biased;
                result = &mut called => {
                    let mut response = result?;
                    // The permission may have ended during the wait.
                    if let (Request::ShowJob(show), Response::ShowJob(shown)) = (&asked, &mut response) {
                        shown.result.take_if(|_| !self.may_read_result(gateway, show));
                    }
                    return self.count_fill(gateway, &asked, response);
                }
                // Returning drops the call, which cancels its wait.
                Ok(()) = changes.changed() => {
                    self.admission.check(&self.access.rules())?;
                    self.permit(&self.needs(&asked))?;
                    self.permit_job_data(gateway, &asked)?;
                }
                () = &mut waits, if counted.is_some() => counted = None,
            }
        }
    }
}

/// A gateway that executes every request with the same options.
struct WithOptions<'a, G>(&'a G, &'a CallOptions);

impl<G: Gateway> Call for WithOptions<'_, G> {
    fn call(&self, request: Request) -> BoxFuture<'_, Result<Response, Error>> {
        Box::pin(self.0.call(request, self.1.clone()))
    }
}

/// The same with the permissions of an authorizer's client.
struct AsClient<'a, G>(&'a Authorizer<G>, &'a CallOptions);

impl<G: Gateway> Call for AsClient<'_, G> {
    fn call(&self, request: Request) -> BoxFuture<'_, Result<Response, Error>> {
        let Self(Authorizer { gateway, client, .. }, options) = *self;
        match client {
            None => Box::pin(gateway.call(request, options.clone())),
            Some(client) => Box::pin(client.call(gateway, request, options.clone())),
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

impl<G: Gateway> Authorizer<G> {
    fn owner(&self) -> Owner {
        self.client.as_ref().map_or(Owner::Unknown, |client| client.admission.caller.owner())
    }

    async fn compose(&self, request: Request, mut options: CallOptions) -> Result<Response, Error> {
        if let Some(client) = &self.client {
            options.payer = client.access.payer(&client.admission.caller);
        }
        let node = composed::Node {
            as_client: &AsClient(self, &options),
            unchecked: &WithOptions(&self.gateway, &options),
            groups: self.gateway.group_count(),
            deadline: options.deadline,
        };
        node.answer(request).await
    }

    async fn call_job(&self, request: Request, options: CallOptions) -> Result<Response, Error> {
        // The step must not be stored if its job may not be sent.
        request.check()?;
        self.permit(&request.needs())?;
        let calls = Calls {
            node: &AsClient(self, &CallOptions { session: None, ..options }),
            ring: &*self.gateway.ring()?,
            level: self.gateway.level(),
        };
        match request {
            Request::CallJob(call) => Ok(Response::CallJob(JobCalled::new(calls.call_job(call).await?))),
            Request::MapJobs(map) => calls.map_jobs(map).await.map(Response::MapJobs),
            other => calls.node.call(other).await,
        }
    }

    async fn find_jobs(&self, request: Request, mut options: CallOptions) -> Result<Response, Error> {
        request.check()?;
        self.permit(&request.needs())?;
        let mut _counted = None;
        if let Some(client) = &self.client {
            options.payer = client.access.payer(&client.admission.caller);
            let count = |(account, _): &(Arc<Account>, Counted)| client.access.count(account, Resource::Request);
            _counted = client.account.as_ref().map(count).transpose()?;
        }
        let needs = request.needs();
        if let Some(client) = self.client.as_ref().filter(|_| needs.iter().any(is_administration)) {
            client.access.note_administration(&client.admission.caller, &request, &needs);
        }
        drop(needs);
        options.session = None;
        let finder = super::jobs::Finder {
            permit: &|needs| self.permit(needs),
            level: self.gateway.level(),
            node: &WithOptions(&self.gateway, &options),
            inquire: &|question| self.gateway.inquire(question),
            ring: self.gateway.ring()?.into_owned(),
            granted: self.client_permissions().granted,
        };
        finder.answer(request, options.deadline).await
    }

    fn new_session_id(&self) -> Result<u64, Error> {
        let random =
            getrandom::u64().map_err(|error| Error::new(ErrorCode::Internal, format!("no random number: {error}")))?;
        Ok(session_id::new(random, self.owner()))
    }

    /// Chooses the id of a session that the client opens, and refuses a session of another owner.
    fn check_session(&self, request: &Request, options: &mut CallOptions) -> Result<(), Error> {
        if let Request::OpenSession(_) = request {
            options.session =
                Some(SessionRef { session: self.new_session_id()?, sequence: 0, acked_below: 0, opens: 0 });
        } else if let Some(used) = options.session {
            self.owner().check(used.session)?;
        }
        Ok(())
    }
}

/// Refuses the requests with which nodes transfer messages between queues. They can name any payer and bypass every
/// check, so no permission allows them.
fn check_is_for_clients(request: &Request) -> Result<(), Error> {
    if matches!(request, Request::ApplyTransfer(_) | Request::ReadTransfer(_)) {
        let why = format!("only nodes send {}: use StartMove, dead_to or a topic", request.command().name());
        return Err(Error::new(ErrorCode::Forbidden, why));
    }
    Ok(())
}

impl<G: Gateway> Gateway for Authorizer<G> {
    fn call(
        &self,
        mut request: Request,
        mut options: CallOptions,
    ) -> impl Future<Output = Result<Response, Error>> + Send {
        if let Err(error) = check_is_for_clients(&request).and_then(|()| self.check_session(&request, &mut options)) {
            return Either::Right(Either::Left(ready(Err(error))));
        }
        if let Request::CheckPermissions(check) = &request {
            let client = self.client.as_ref().map(|client| (&*client.access, &client.admission.caller));
            let checked =
                troubles::check_permissions(client, check, self.gateway.group_count()).map(Response::CheckPermissions);
            return Either::Right(Either::Left(ready(checked)));
        }
        if !self.trusts_headers {
            request.drop_headers_of_cluster();
        }
        let is_probe = options.is_probe;
        // Boxed, so that the future of a plain request stays as small as it is without a file.
        let checked: BoxFuture<'_, _> = match &self.client {
            _ if super::jobs::is_about_jobs(&request) => Box::pin(self.find_jobs(request, options)),
            _ if matches!(request.command(), Command::CallJob | Command::MapJobs) => {
                Box::pin(self.call_job(request, options))
            }
            _ if composed::is_composed(&request) => Box::pin(self.compose(request, options)),
            Some(client) if !client.passes_directly(&request) => Box::pin(client.call(&self.gateway, request, options)),
            _ => return Either::Left(self.gateway.call(request, options)),
        };
        Either::Right(Either::Right(if is_probe { Box::pin(probe(checked)) } else { checked }))
    }

    fn hit(&self, request: &Request) -> Option<Response> {
        if let Some(client) = self.client.as_ref().filter(|client| !client.is_unrestricted()) {
            let is_allowed =
                request.command() == Command::Get && client.access.allows(&client.admission.caller, &request.needs());
            let is_within_limit = |(account, _): &(Arc<Account>, Counted)| account.add(Resource::Request).1.is_ok();
            if !is_allowed || client.check_port().is_err() || !client.account.as_ref().is_none_or(is_within_limit) {
                return None;
            }
        }
        self.gateway.hit(request)
    }

    fn take_back(&self, won: Won) {
        if let (Some(client), Won::Fill { key, .. }) = (&self.client, &won) {
            client.uncount_fill(key);
        }
        self.gateway.take_back(won);
    }

    fn admit(&self, shown: &Credentials<'_>) -> Result<Option<Self>, Error> {
        let Some(client) = &self.client else { return Ok(None) };
        let access = &client.access;
        let reviewed = Mutex::new(access.rules());
        let admission = access.judge(shown, client.anonymous)?;
        let connect = |account| access.count(&account, Resource::Connection).map(|connection| (account, connection));
        let account = access.account(&admission.caller).map(connect).transpose()?;
        let client = Client { access: Arc::clone(access), anonymous: client.anonymous, admission, reviewed, account };
        Ok(Some(Self { gateway: self.gateway.clone(), client: Some(Arc::new(client)), ..*self }))
    }

    fn identity(&self) -> &str {
        self.client.as_ref().map_or("", |client| client.admission.caller.name())
    }

    fn administers(&self) -> bool {
        self.client.as_ref().is_some_and(|client| client.access.administers(&client.admission.caller))
    }

    fn memory(&self) -> Option<RequestMemory> {
        let (account, _) = self.client.as_ref()?.account.as_ref()?;
        Some(account.memory().clone())
    }

    fn memory_for(&self, shown: &Credentials<'_>) -> Result<Option<OwnMemory>, Error> {
        let Some(client) = &self.client else { return Ok(None) };
        let access = &client.access;
        if access.ignores_wrong_credentials(client.anonymous) {
            return Ok(None);
        }
        let caller = access.judge(shown, client.anonymous)?.caller;
        Ok(access.account_of_signer(&caller).map(|account| account as OwnMemory))
    }

    fn has_its_share(&self) -> bool {
        let account = self.client.as_ref().and_then(|client| client.account.as_ref());
        account.is_some_and(|(account, _)| account.has_its_share())
    }

    fn permit(&self, needs: &[Need<'_>]) -> Result<(), Error> {
        self.client.as_ref().map_or(Ok(()), |client| client.permit(needs))
    }

    fn changes(&self) -> BoxStream<'static, ()> {
        let Some(client) = &self.client else { return stream::pending().boxed() };
        let next = |mut changes: tokio::sync::watch::Receiver<_>| async move {
            changes.changed().await.ok().map(|()| ((), changes))
        };
        stream::unfold(client.access.changes(), next).chain(stream::pending()).boxed()
    }

    fn review(&self, has_copies: bool) -> Result<(), Error> {
        let Some(client) = &self.client else { return Ok(()) };
        let now = client.access.rules();
        let before = std::mem::replace(&mut *client.reviewed.lock(), Arc::clone(&now));
        client.admission.check(&now)?;
        client.check_port()?;
        if has_copies { client.admission.check_copies(&before, &now) } else { Ok(()) }
    }

    fn unchecked(&self) -> Self {
        Self { gateway: self.gateway.clone(), client: None, ..*self }
    }

    fn listen(&self, client: u64) -> Option<Pushes> {
        self.gateway.listen(client)
    }

    fn bootstrapped(&self) -> BoxFuture<'_, Roster> {
        self.gateway.bootstrapped()
    }

    fn status(&self) -> NodeStatus {
        let mut status = self.gateway.status();
        self.client.iter().for_each(|client| client.hide_quotas(&mut status));
        status
    }

    fn greeting(&self) -> Option<Greeting> {
        let status = self.status();
        if !status.outside.is_empty() {
            return None;
        }
        // The offer of a replica that is behind may have lapsed already.
        let current = status.groups.iter().filter(|group| group.ready && group.role != Role::Outside);
        let mut offers = Vec::new();
        for group in current {
            offers.push(SessionOffer {
                group: group.group,
                session: self.new_session_id().ok()?,
                opens: group.applied_index + 1,
            });
        }
        Some(Greeting { offers, status: Some(Box::new(status)) })
    }

    fn inquire(&self, question: Question) -> BoxFuture<'_, Result<Inquired, Error>> {
        let Some(client) = &self.client else { return self.gateway.inquire(question) };
        Box::pin(async move {
            client.permit(&question.needs())?;
            let mut inquired = self.gateway.inquire(question).await?;
            for report in &mut inquired.reports {
                client.hide_quotas(&mut report.status);
                report.activity.iter_mut().for_each(|activity| client.hide_troubles(&mut activity.vitals));
            }
            Ok(inquired)
        })
    }

    fn client_permissions(&self) -> ClientPermissions {
        self.client
            .as_ref()
            .map(|client| client.access.client_permissions(&client.admission.caller))
            .unwrap_or_default()
    }

    fn readiness(&self) -> Result<(), String> {
        self.gateway.readiness()
    }

    fn is_cut_off_from(&self, queue: &str) -> bool {
        self.gateway.is_cut_off_from(queue)
    }

    fn metrics(&self) -> String {
        self.gateway.metrics()
    }

    fn queue_metrics(&self, is_shown: &dyn Fn(&str) -> bool) -> String {
        let may_look = |queue: &str| self.client.as_ref().is_none_or(|client| client.may_look(queue));
        self.gateway.queue_metrics(&|queue| is_shown(queue) && may_look(queue))
    }
}
