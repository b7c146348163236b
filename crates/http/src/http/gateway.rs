//! A [`Gateway`] without its type.
//!
//! Code that is generic over the gateway is compiled in the crate that names the type. That would put hyper and every
//! route into the server's crate, and once more into each test with a fake node.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use trine_gateway::inquiry::{ClientPermissions, Inquired, Question};
use trine_gateway::request_memory::RequestMemory;
use trine_gateway::{CallOptions, Credentials, Gateway, OwnMemory, Pushes};
use trine_protocol::cluster::NodeStatus;
use trine_protocol::needs::Need;
use trine_protocol::{Error, Request, Response};
use trine_replica::Roster;
use trine_replica::claim::Won;

pub(crate) type SharedGateway = Arc<dyn DynGateway>;

/// The methods of [`Gateway`] that HTTP uses.
pub(crate) trait DynGateway: Send + Sync {
    fn call(&self, request: Request, options: CallOptions) -> BoxFuture<'_, Result<Response, Error>>;
    fn take_back(&self, won: Won);
    fn admit(&self, shown: &Credentials<'_>) -> Result<Option<SharedGateway>, Error>;
    fn unchecked(&self) -> SharedGateway;
    fn identity(&self) -> &str;
    fn memory(&self) -> Option<RequestMemory>;
    fn memory_for(&self, shown: &Credentials<'_>) -> Result<Option<OwnMemory>, Error>;
    fn permit(&self, needs: &[Need<'_>]) -> Result<(), Error>;
    fn changes(&self) -> BoxStream<'static, ()>;
    fn review(&self, has_copies: bool) -> Result<(), Error>;
    fn listen(&self, client: u64) -> Option<Pushes>;
    fn level(&self) -> u32;
    fn bootstrapped(&self) -> BoxFuture<'_, Roster>;
    fn status(&self) -> NodeStatus;
    fn inquire(&self, question: Question) -> BoxFuture<'_, Result<Inquired, Error>>;
    fn client_permissions(&self) -> ClientPermissions;
    fn readiness(&self) -> Result<(), String>;
    fn metrics(&self) -> String;
    fn queue_metrics(&self, is_shown: &dyn Fn(&str) -> bool) -> String;
}

impl<G: Gateway> DynGateway for G {
    fn call(&self, request: Request, options: CallOptions) -> BoxFuture<'_, Result<Response, Error>> {
        Box::pin(Gateway::call(self, request, options))
    }

    fn take_back(&self, won: Won) {
        Gateway::take_back(self, won);
    }

    fn admit(&self, shown: &Credentials<'_>) -> Result<Option<SharedGateway>, Error> {
        Ok(Gateway::admit(self, shown)?.map(|admitted| Arc::new(admitted) as SharedGateway))
    }

    fn unchecked(&self) -> SharedGateway {
        Arc::new(Gateway::unchecked(self))
    }

    fn identity(&self) -> &str {
        Gateway::identity(self)
    }

    fn memory(&self) -> Option<RequestMemory> {
        Gateway::memory(self)
    }

    fn memory_for(&self, shown: &Credentials<'_>) -> Result<Option<OwnMemory>, Error> {
        Gateway::memory_for(self, shown)
    }

    fn permit(&self, needs: &[Need<'_>]) -> Result<(), Error> {
        Gateway::permit(self, needs)
    }

    fn changes(&self) -> BoxStream<'static, ()> {
        Gateway::changes(self)
    }

    fn review(&self, has_copies: bool) -> Result<(), Error> {
        Gateway::review(self, has_copies)
    }

    fn listen(&self, client: u64) -> Option<Pushes> {
        Gateway::listen(self, client)
    }

    fn level(&self) -> u32 {
        Gateway::level(self)
    }

    fn bootstrapped(&self) -> BoxFuture<'_, Roster> {
        Gateway::bootstrapped(self)
    }

    fn status(&self) -> NodeStatus {
        Gateway::status(self)
    }

    fn inquire(&self, question: Question) -> BoxFuture<'_, Result<Inquired, Error>> {
        Gateway::inquire(self, question)
    }

    fn client_permissions(&self) -> ClientPermissions {
        Gateway::client_permissions(self)
    }

    fn readiness(&self) -> Result<(), String> {
        Gateway::readiness(self)
    }

    fn metrics(&self) -> String {
        Gateway::metrics(self)
    }

    fn queue_metrics(&self, is_shown: &dyn Fn(&str) -> bool) -> String {
        Gateway::queue_metrics(self, is_shown)
    }
}
