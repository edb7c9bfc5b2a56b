//! The authorization code flow with PKCE (RFC 7636), as RFC 8252 has it for programs: the provider sends the browser back
//! to a port of this machine. A browser elsewhere ends at an address that nobody answers, and which people paste.

use std::{
    convert::Infallible,
    io::{self, IsTerminal},
    net::Ipv4Addr,
    process::Stdio,
    sync::{Arc, OnceLock},
    thread,
    time::Duration,
};

use http_body_util::Full;
use hyper::{
    Method, Request, Response, StatusCode, body::Incoming, header, server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use oauth2::{AuthorizationCode, CsrfToken, HttpRequest, PkceCodeChallenge, RedirectUrl};
use tokio::{
    net::{TcpListener, TcpStream},
    process::Command,
    sync::mpsc,
    task::JoinSet,
};

use super::{Browser, Login, OAuthError, id_token_of};
use crate::failure::Failure;

/// The time that the user has to sign in.
const SIGN_IN_TIMEOUT: Duration = Duration::from_secs(300);

/// Connections served at once; further ones wait. Browsers open some speculatively.
const MAX_CONNECTIONS: usize = 16;

const HEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// The values that the provider's redirect is checked against.
#[derive(Debug)]
pub struct ExpectedRedirect {
    pub state: String,
    pub issuer: String,
}

/// A code to be exchanged, or why there is none.
type Answer = Result<String, OAuthError>;

/// Shows the address, and waits until somebody has signed in there.
pub async fn token(login: &Login<'_>, browser: &Browser) -> Result<String, Failure> {
    let listener = bind(&login.provider.redirect_ports).await?;
    let redirect = format!(
        "http://{}/callback",
        listener.local_addr().map_err(unheard)?
    );
    let client = login
        .client
        .clone()
        .set_redirect_uri(RedirectUrl::new(redirect).expect("an address and a path are a URL"));
    let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
    let (url, state) = client
        .authorize_url(CsrfToken::new_random)
        .add_extra_param("nonce", login.nonce)
        .add_scopes(login.scopes.clone())
        .set_pkce_challenge(challenge)
        .url();
    let expected = Arc::new(ExpectedRedirect {
        state: state.secret().clone(),
        issuer: login.provider.issuer.clone(),
    });
    match browser {
        Browser::Here(program) => {
            (login.tell)(&format!(
                "Sign in with your browser. If it doesn't open, go to {url}"
            ));
            // If the browser doesn't start, the user can still open the address by hand.
            let quiet = || Stdio::null();
            let _ = Command::new(program)
                .arg(url.as_str())
                .stdin(quiet())
                .stdout(quiet())
                .stderr(quiet())
                .spawn();
        }
        Browser::Elsewhere => {
            (login.tell)(&format!("Sign in with a browser on any device: {url}"));
            (login.tell)(
                "You will be redirected to a 127.0.0.1 address that may not load. Paste that address here:",
            );
        }
    }
    let pastes = *browser == Browser::Elsewhere && io::stdin().is_terminal();
    let answer = async {
        tokio::select! {
            answer = listen(listener, Arc::clone(&expected)) => answer.map_err(unheard),
            answer = pasted(&expected, login), if pastes => Ok(answer),
        }
    };
    let late = |_| {
        Failure::timed_out("the login was not completed within 5 minutes")
            .hint("run the command again")
    };
    let code = tokio::time::timeout(SIGN_IN_TIMEOUT, answer)
        .await
        .map_err(late)???;
    let http = |request: HttpRequest| login.service.call(request);
    let request = client
        .exchange_code(AuthorizationCode::new(code))
        .set_pkce_verifier(verifier);
    id_token_of(&request.request_async(&http).await?)
}

/// Listens at the first free one of the ports that are registered with the provider; without any, at any port.
async fn bind(ports: &[u32]) -> Result<TcpListener, Failure> {
    if ports.is_empty() {
        return TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
            .await
            .map_err(unheard);
    }
    for port in ports.iter().filter_map(|port| u16::try_from(*port).ok()) {
        if let Ok(listener) = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await {
            return Ok(listener);
        }
    }
    let ports: Vec<String> = ports.iter().map(u32::to_string).collect();
    Err(Failure::local(format!("no port that the provider redirects to is free on 127.0.0.1: {}", ports.join(", ")))
        .hint("stop the program that listens there, or ask an admin to add a port to `oidc_redirect_ports`"))
}

fn unheard(error: io::Error) -> Failure {
    Failure::local(format!(
        "can't listen on 127.0.0.1 for the provider's answer: {error}"
    ))
    .hint("log in with a token instead: `millgrid login --token-file FILE`")
}

impl ExpectedRedirect {
    /// Parses the query of a redirect; `None` unless it answers our request, since any page can redirect here.
    pub fn read(&self, query: &str) -> Option<Answer> {
        // A pasted address may end in a fragment, which would become part of the last field.
        let query = query.split_once('#').map_or(query, |(before, _)| before);
        let field = |name: &str| {
            let mut fields = form_urlencoded::parse(query.as_bytes());
            fields
                .find(|(key, _)| key == name)
                .map(|(_, value)| value.into_owned())
        };
        // RFC 9207: not every provider says who it is.
        if field("state")? != self.state || field("iss").is_some_and(|issuer| issuer != self.issuer)
        {
            return None;
        }
        let error_description = field("error_description").unwrap_or_default();
        match field("error") {
            Some(error) => Some(Err(OAuthError {
                error,
                error_description,
            })),
            None => field("code").map(Ok),
        }
    }
}

async fn listen(listener: TcpListener, expected: Arc<ExpectedRedirect>) -> io::Result<Answer> {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS => {
                connections.spawn(serve(accepted?.0, Arc::clone(&expected)));
            }
            ended = connections.join_next(), if !connections.is_empty() => {
                if let Some(Ok(Some(answer))) = ended {
                    return Ok(answer);
                }
            }
        }
    }
}

/// Returns once the page has been sent: the process may end right after.
async fn serve(stream: TcpStream, expected: Arc<ExpectedRedirect>) -> Option<Answer> {
    let heard = OnceLock::new();
    let service = service_fn(|request: Request<Incoming>| {
        let asked = request.method() == Method::GET && request.uri().path() == "/callback";
        let answer = if asked {
            expected.read(request.uri().query().unwrap_or_default())
        } else {
            None
        };
        let mut page = Response::new(Full::new(
            "This request doesn't belong to the current Millgrid login.\n".as_bytes(),
        ));
        let plain = header::HeaderValue::from_static("text/plain; charset=utf-8");
        page.headers_mut().insert(header::CONTENT_TYPE, plain);
        if let Some(answer) = answer {
            *page.body_mut() = Full::new(
                "Millgrid received the provider's response. Close this window and return to the terminal.\n".as_bytes(),
            );
            let _ = heard.set(answer);
        } else {
            *page.status_mut() = StatusCode::NOT_FOUND;
        }
        async { Ok::<_, Infallible>(page) }
    });
    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(16 << 10)
        .keep_alive(false);
    let _ = builder
        .serve_connection(TokioIo::new(stream), service)
        .await;
    heard.into_inner()
}

async fn pasted(expected: &ExpectedRedirect, login: &Login<'_>) -> Answer {
    let (sender, mut lines) = mpsc::channel(1);
    // If the answer arrives by the redirect, this thread stays blocked until the process ends.
    thread::spawn(move || {
        for line in io::stdin().lines().map_while(Result::ok) {
            if sender.blocking_send(line).is_err() {
                break;
            }
        }
    });
    while let Some(line) = lines.recv().await {
        let query = line.trim().split_once('?').map_or("", |(_, query)| query);
        match expected.read(query) {
            Some(answer) => return answer,
            None => (login.tell)(
                "That isn't the redirect address, which must contain `code=`. Try again:",
            ),
        }
    }
    std::future::pending().await
}
