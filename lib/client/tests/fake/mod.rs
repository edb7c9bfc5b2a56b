//! Coordinators that say what a test tells them to.

use std::{
    collections::{HashMap, VecDeque},
    sync::{Arc, Mutex},
    time::Duration,
};

use proto::v1::{
    cluster_service_server::ClusterServiceServer, job_service_server::JobServiceServer, *,
};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};
use tokio::{sync::oneshot, task::JoinHandle};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{
    Code, Status,
    body::Body,
    codegen::http,
    transport::{Certificate, Identity, Server, ServerTlsConfig},
};
use tonic_types::{ErrorDetails, StatusExt};
use tower::{Service, service_fn};

/// Methods that no test calls, as `async_trait` would write them: the attribute doesn't look into macros.
macro_rules! unused {
    ($($name:ident($request:ty) -> $response:ty),*) => {
        $(fn $name<'a, 'b>(&'a self, _: Request<$request>)
            -> std::pin::Pin<Box<dyn Future<Output = Result<Response<$response>, Status>> + Send + 'b>>
        where
            'a: 'b,
            Self: 'b,
        {
            Box::pin(async { Err(Status::unimplemented("the fake has no such method")) })
        })*
    };
}

mod cluster;
mod jobs;
pub use jobs::log;

/// The answer to the next submit.
#[derive(Clone, Copy)]
pub enum NextAnswer {
    Unavailable,
    Aborted,
    Refuse,
    Silence,
}

pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

impl Authority {
    pub fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params
            .distinguished_name
            .push(DnType::CommonName, "test authority");
        let key = KeyPair::generate().unwrap();
        let pem = params.self_signed(&key).unwrap().pem();
        Self {
            issuer: Issuer::new(params, key),
            pem,
        }
    }

    pub fn ca(&self) -> Vec<u8> {
        self.pem.clone().into_bytes()
    }

    pub fn issue(&self, name: &str) -> (Vec<u8>, Vec<u8>) {
        self.issue_until(name, 2090)
    }

    pub fn issue_expired(&self, name: &str) -> (Vec<u8>, Vec<u8>) {
        self.issue_until(name, 2001)
    }

    fn issue_until(&self, name: &str, year: i32) -> (Vec<u8>, Vec<u8>) {
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_before = date_time_ymd(2000, 1, 1);
        params.not_after = date_time_ymd(year, 1, 1);
        let key = KeyPair::generate().unwrap();
        let cert = params.signed_by(&key, &self.issuer).unwrap();
        (cert.pem().into_bytes(), key.serialize_pem().into_bytes())
    }
}

/// A fake coordinator's scripted answers and recorded requests.
#[derive(Default)]
pub struct FakeState {
    next: VecDeque<NextAnswer>,
    first_attempt_is_read: bool,
    request_ids: Vec<String>,
    rules: Option<u32>,
}

pub struct Coordinator {
    port: u16,
    mind: Arc<Mutex<FakeState>>,
    stop: Option<oneshot::Sender<()>>,
    server: Option<JoinHandle<()>>,
}

impl Coordinator {
    pub async fn start(authority: &Authority) -> Self {
        Self::start_of(authority, "grid").await
    }

    /// A member of another cluster than the others.
    pub async fn start_of(authority: &Authority, cluster_id: &'static str) -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let (cert, key) = authority.issue("c1");
        let tls = ServerTlsConfig::new()
            .identity(Identity::from_pem(cert, key))
            .client_ca_root(Certificate::from_pem(authority.ca()));
        let mind = Arc::new(Mutex::new(FakeState::default()));
        let service = JobServiceServer::new(jobs::Fake { mind: mind.clone() });
        let (stop, stopped) = oneshot::channel::<()>();
        let cluster = ClusterServiceServer::new(cluster::Fake { cluster_id });
        let both = service_fn(
            move |request: http::Request<Body>| match request.uri().path() {
                path if path.starts_with("/millgrid.v1.ClusterService/") => {
                    cluster.clone().call(request)
                }
                _ => service.clone().call(request),
            },
        );
        let serving = Server::builder().tls_config(tls).unwrap();
        let server = tokio::spawn(async move {
            let serving = serving.serve_with_incoming(both, TcpListenerStream::new(listener));
            tokio::select! {
                served = serving => served.unwrap(),
                _ = stopped => {}
            }
        });
        Self {
            port,
            mind,
            stop: Some(stop),
            server: Some(server),
        }
    }

    pub fn url(&self) -> String {
        format!("https://127.0.0.1:{}", self.port)
    }

    pub fn say(&self, next: impl IntoIterator<Item = NextAnswer>) {
        self.mind.lock().unwrap().next = next.into_iter().collect();
    }

    /// Sets the version of its rules. Without one, a call that asks for it is refused.
    pub fn follow(&self, rules: Option<u32>) {
        self.mind.lock().unwrap().rules = rules;
    }

    pub fn request_ids(&self) -> Vec<String> {
        self.mind.lock().unwrap().request_ids.clone()
    }

    /// The port is closed afterwards. Its connections live on in tasks of their own and answer no more.
    pub async fn stop(&mut self) {
        self.stop.take().unwrap().send(()).unwrap();
        self.server.take().unwrap().await.unwrap();
        self.say(std::iter::repeat_n(NextAnswer::Unavailable, 1000));
    }
}

impl FakeState {
    /// The scripted answer to a submit.
    async fn answer(mind: &Mutex<Self>, request_id: &str) -> Result<Job, Status> {
        let next = {
            let mut mind = mind.lock().unwrap();
            mind.request_ids.push(request_id.to_owned());
            mind.next.pop_front()
        };
        match next {
            None => Ok(Job {
                id: 1,
                ..Job::default()
            }),
            Some(NextAnswer::Unavailable) => Err(Status::unavailable("no leader")),
            Some(NextAnswer::Aborted) => Err(Status::aborted("the leader changed")),
            Some(NextAnswer::Silence) => {
                tokio::time::sleep(Duration::from_secs(3600)).await;
                Err(Status::unavailable("too late"))
            }
            Some(NextAnswer::Refuse) => {
                let metadata = [("hint", "choose another"), ("field", "spec.name")];
                let metadata: HashMap<String, String> = metadata
                    .map(|(key, value)| (key.to_owned(), value.to_owned()))
                    .into();
                let details = ErrorDetails::with_error_info("BAD_NAME", "millgrid", metadata);
                Err(Status::with_error_details(
                    Code::InvalidArgument,
                    "the name is bad",
                    details,
                ))
            }
        }
    }
}
