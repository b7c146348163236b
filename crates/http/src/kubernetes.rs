//! Asks the API server of Kubernetes how many pods the set should have.
//!
//! The crate `kube` is not used: two GET requests do not justify the types of the whole API. The kubelet rotates the
//! token, so each request reads the files of the service account.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, Limited};
use hyper::header::{AUTHORIZATION, HOST};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};
use trine_protocol::tls::crypto_provider;
use trine_settings::StatefulSet;

const ANSWER_MAX: Duration = Duration::from_secs(5);
/// More than the API server stores for one object.
const OBJECT_BYTES_MAX: usize = 4 * 1024 * 1024;

type Failed = Box<dyn Error + Send + Sync>;

/// Makes the path of an object from the name of the pod's namespace.
type PathIn<'a> = &'a (dyn Fn(&str) -> String + Sync);

/// Why the number of pods is unknown.
#[derive(Debug, thiserror::Error)]
pub enum Unknown {
    /// An uninstall looks the same: it removes the set, the role and the account.
    #[error("the API server answers {0}: unless the set is being deleted, let the pods' service account `get` it")]
    Refused(StatusCode),
    #[error("{0}: check that the pods reach the API server")]
    Unreachable(Failed),
}

/// The pods that the set should have; 0 if it is being deleted.
pub async fn replicas(set: &StatefulSet) -> Result<usize, Unknown> {
    let object =
        get(set, &|namespace| format!("/apis/apps/v1/namespaces/{namespace}/statefulsets/{}", set.name)).await?;
    let replicas = object["spec"]["replicas"].as_u64().and_then(|replicas| usize::try_from(replicas).ok());
    let replicas = replicas.ok_or_else(|| Unknown::Unreachable("the answer has no spec.replicas".into()))?;
    Ok(if is_being_deleted(&object) { 0 } else { replicas })
}

/// Kubernetes deletes the pods of a namespace first, and the set only when they are gone.
pub async fn is_namespace_being_deleted(set: &StatefulSet) -> bool {
    get(set, &|namespace| format!("/api/v1/namespaces/{namespace}")).await.is_ok_and(|object| is_being_deleted(&object))
}

fn is_being_deleted(object: &Value) -> bool {
    object["metadata"]["deletionTimestamp"].is_string()
}

/// Boxed, so that hyper's client is compiled in this crate and not in the caller's.
fn get<'a>(set: &'a StatefulSet, path: PathIn<'a>) -> BoxFuture<'a, Result<Value, Unknown>> {
    Box::pin(async move {
        let answer = tokio::time::timeout(ANSWER_MAX, exchange(set, path)).await;
        let answer = answer.unwrap_or_else(|_| Err(format!("no answer within {ANSWER_MAX:?}").into()));
        match answer.map_err(Unknown::Unreachable)? {
            (StatusCode::OK, object) => Ok(object),
            (status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::NOT_FOUND), _) => {
                Err(Unknown::Refused(status))
            }
            (status, _) => Err(Unknown::Unreachable(format!("the answer is {status}").into())),
        }
    })
}

async fn exchange(set: &StatefulSet, path: PathIn<'_>) -> Result<(StatusCode, Value), Failed> {
    // The files are in memory, so reading them does not block.
    let file = |name: &str| {
        let path = set.service_account.join(name);
        std::fs::read_to_string(&path).map_err(|error| format!("{}: {error}", path.display()))
    };
    let variable = |name: &str| std::env::var(name).map_err(|_| format!("{name} is not set"));
    let host = variable("KUBERNETES_SERVICE_HOST")?;
    let port: u16 = variable("KUBERNETES_SERVICE_PORT")?.parse()?;
    let request = Request::get(path(file("namespace")?.trim()))
        .header(HOST, if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") })
        .header(AUTHORIZATION, format!("Bearer {}", file("token")?.trim()))
        .body(String::new())?;
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(file("ca.crt")?.as_bytes()).flatten());
    let config = ClientConfig::builder_with_provider(Arc::new(crypto_provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    let stream = TcpStream::connect((host.as_str(), port)).await?;
    let stream = TlsConnector::from(Arc::new(config)).connect(ServerName::try_from(host)?, stream).await?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    // The connection ends when `sender` is dropped, and its errors reach the request.
    let asking = async move {
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, OBJECT_BYTES_MAX).collect().await?.to_bytes();
        Ok((head.status, serde_json::from_slice(&body).unwrap_or_default()))
    };
    tokio::join!(asking, connection).0
}
