//! `millgrid login`, `logout` and `whoami`

use std::{
    fs,
    path::{Path, PathBuf},
};

use cli_base::{
    connection::{
        config::{self, contexts},
        context::Context,
        oidc::{self, Browser},
    },
    failure::Failure,
    local::files,
    view::{
        access::Caller,
        times::{local, moment},
    },
};
use client::JoinToken;
use proto::v1::{
    Door, GetCallerRequest, IdentityProvider,
    issue_certificate_request::{AwsProof, OidcProof, Proof},
};

/// Arguments of login.
#[derive(Debug, Clone, clap::Args)]
#[command(before_help = "Examples:
  millgrid login --token mg1.CgtodHRwczov...          # the context `grid`, used from now on
  millgrid --context lab login --token-file token.txt
  millgrid login --endpoint https://grid.example.com:7070 --ca ca.pem      # single sign-on in your browser
  millgrid login --aws --endpoint https://grid.example.com:7070 --ca ca.pem")]
pub struct Args {
    /// A token, as `millgrid token create` printed it
    #[arg(
        long,
        value_name = "TOKEN",
        env = "MILLGRID_TOKEN",
        hide_env = true,
        conflicts_with = "token_file"
    )]
    token: Option<String>,
    /// A file with a token, or with the id token of a CI system; `-`: standard input
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Log in with your AWS credentials; specify the grid with --endpoint and --ca, or with a context
    #[arg(long, conflicts_with_all = ["token", "token_file"])]
    aws: bool,
    /// Sign in at this identity provider, if the grid has several
    #[arg(long, value_name = "ALIAS", conflicts_with_all = ["token", "token_file", "aws"])]
    provider: Option<String>,
}

/// The default name of the context that `login` writes.
const DEFAULT_CONTEXT: &str = "grid";

/// The files of a context that `login` made.
struct CredentialDirectory(PathBuf);

impl CredentialDirectory {
    fn of(context: &str) -> Result<Self, Failure> {
        let odd = context.is_empty() || context.contains(['/', '\0']) || context.starts_with('.');
        if odd {
            return Err(Failure::usage(
                "context",
                format!("`{context}` can't be a context's name"),
            )
            .hint("use letters, digits, `-` and `_`"));
        }
        Ok(Self(user_file()?.with_file_name("identity").join(context)))
    }

    fn file(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }
}

fn user_file() -> Result<PathBuf, Failure> {
    config::user_file().ok_or_else(|| {
        Failure::usage("", "HOME is not set, so the certificate can't be stored")
            .hint("set HOME to a directory that you own")
    })
}

/// The inputs of a login: the grid's endpoints, the authority to trust, and a proof of identity.
struct LoginInputs {
    endpoints: Vec<String>,
    ca_pem: String,
    proof: Proof,
}

/// Exchanges a proof for a certificate, and writes it into a context.
pub async fn login(args: Args, context: &Context) -> Result<(), Failure> {
    let credential = Credential::read(args)?;
    let name = context_to_write(context, &credential);
    let directory = CredentialDirectory::of(&name)?;
    let key = client::new_key();

    let inputs = match credential {
        Credential::Token(token) => LoginInputs {
            endpoints: token.endpoints().to_vec(),
            ca_pem: token.ca_pem(),
            proof: token.proof(""),
        },
        credential => by_others(context, &key, &credential).await?,
    };
    let settings = anonymous_settings(context, &inputs.endpoints, &inputs.ca_pem)?;
    let issued = client::obtain(settings, &key, Some(inputs.proof)).await?;

    let fields = contexts::ContextFields {
        endpoints: inputs.endpoints,
        ca: directory.file("ca.pem"),
        cert: directory.file("cert.pem"),
        key: directory.file("key.pem"),
    };
    let pems = contexts::LoginPems {
        ca: &inputs.ca_pem,
        cert: &issued.chain,
        key: &key,
    };
    contexts::write_login(&user_file()?, &name, &fields, &pems)?;

    let until = local(moment(issued.expire_time));
    context.note(&format!(
        "you are {} until {until}, renewed when used; the context `{name}` is used from now on",
        issued.name
    ));
    Ok(())
}

/// The settings of a client that has no certificate yet.
fn anonymous_settings(
    context: &Context,
    endpoints: &[String],
    ca_pem: &str,
) -> Result<client::Settings, Failure> {
    let urls = context.config.dialable(endpoints)?;
    Ok(client::Settings {
        timeout: context.globals.timeout.unwrap_or(client::DEFAULT_TIMEOUT),
        proxy: client::Proxy::from_env(),
        ..client::Settings::of_nobody(urls, ca_pem.as_bytes().to_vec())
    })
}

/// A login that names no grid renews the current context, if a login made that. The default one may be another grid's.
fn context_to_write(context: &Context, shown: &Credential) -> String {
    let globals = &context.globals;
    let current = &context.config.context;
    let names_grid = matches!(shown, Credential::Token(_))
        || globals.endpoint.as_ref().is_some_and(|url| !url.is_empty());
    match &globals.context {
        Some(name) if !name.is_empty() => name.clone(),
        _ if !names_grid
            && CredentialDirectory::of(current).is_ok_and(|folder| folder.0.exists()) =>
        {
            current.clone()
        }
        _ => DEFAULT_CONTEXT.to_owned(),
    }
}

/// The credential that the user gave.
enum Credential {
    Token(JoinToken),
    /// An id token that a CI system issued for this grid.
    IdToken(String),
    Aws,
    /// No credential: the user signs in at the identity provider of this alias, or at the grid's default one.
    Nothing(Option<String>),
}

impl Credential {
    fn read(args: Args) -> Result<Self, Failure> {
        let text = match (args.token, args.token_file) {
            (Some(token), _) => token,
            (None, Some(path)) => files::read_settings_text(&path)
                .map_err(|error| Failure::file("read", &path, &error))?,
            (None, None) => {
                return Ok(if args.aws {
                    Self::Aws
                } else {
                    Self::Nothing(args.provider)
                });
            }
        };
        match JoinToken::read(&text) {
            Ok(token) => Ok(Self::Token(token)),
            // A JWT: three parts of base64, of which the first is an object.
            Err(_) if text.starts_with("ey") && text.matches('.').count() == 2 => {
                Ok(Self::IdToken(text.trim().to_owned()))
            }
            Err(error) => Err(Failure::usage("token", error)
                .hint("give the token as `millgrid token create` printed it")),
        }
    }
}

/// Prepares a login through a third party that the grid trusts. Endpoints and authority must be configured.
async fn by_others(
    context: &Context,
    key: &str,
    credential: &Credential,
) -> Result<LoginInputs, Failure> {
    let endpoints = context.config.endpoints.clone();
    let ca = match &context.config.ca {
        Some(ca) if !endpoints.is_empty() => ca,
        _ => {
            let hint = "give a token, made by `millgrid token create --role submitter`; or name the grid with `--endpoint` and `--ca`";
            return Err(Failure::usage("token", "no grid is specified").hint(hint));
        }
    };
    let ca_pem =
        files::read_settings_text(ca).map_err(|error| Failure::file("read", ca, &error))?;

    let settings = anonymous_settings(context, &endpoints, &ca_pem)?;
    let door = client::door(settings).await?;
    let binding = client::binding(&door, key)?;

    let proof = match credential {
        Credential::IdToken(id_token) => Proof::Oidc(OidcProof {
            id_token: id_token.clone(),
        }),
        Credential::Aws => prove_aws_identity(&door, &binding).await?,
        Credential::Nothing(alias) => sign_in(&door, alias.as_deref(), &binding).await?,
        Credential::Token(_) => unreachable!("a token is its own proof"),
    };
    Ok(LoginInputs {
        endpoints,
        ca_pem,
        proof,
    })
}

/// Signs a request with the user's AWS credentials, from which the grid learns their identity.
async fn prove_aws_identity(door: &Door, binding: &str) -> Result<Proof, Failure> {
    if door.aws_region.is_empty() {
        return Err(method_not_accepted("AWS"));
    }

    let signed = millgrid_aws::prove_caller(&door.aws_region, &door.aws_sts_host, binding)
        .await
        .map_err(|not_proven| {
            Failure::denied(not_proven.to_string())
                .hint("check your credentials with `aws sts get-caller-identity`")
        })?;
    Ok(Proof::Aws(AwsProof {
        date: signed.date,
        authorization: signed.authorization,
        session_token: signed.session_token,
        host: signed.host,
    }))
}

/// Lets the user sign in at the identity provider of this alias, or at the default one.
async fn sign_in(door: &Door, alias: Option<&str>, binding: &str) -> Result<Proof, Failure> {
    if door.oidc_client_id.is_empty() {
        return Err(method_not_accepted("signing in"));
    }

    let provider = provider_of(door, alias)?;
    let id_token = oidc::id_token(&provider, binding, Browser::find()).await?;
    Ok(Proof::Oidc(OidcProof { id_token }))
}

fn method_not_accepted(method: &str) -> Failure {
    Failure::conflict(format!("this grid doesn't accept logins by {method}"))
        .hint("ask an admin for a token")
}

/// The identity provider of this alias, or the default one.
fn provider_of(door: &Door, alias: Option<&str>) -> Result<IdentityProvider, Failure> {
    let found = door
        .oidc_providers
        .iter()
        .find(|provider| alias.is_none_or(|alias| alias == provider.alias));
    match (found, alias) {
        (Some(provider), _) => Ok(provider.clone()),
        // Older coordinators have one provider, and don't list it.
        (None, None) => Ok(IdentityProvider {
            issuer: door.oidc_issuer.clone(),
            client_id: door.oidc_client_id.clone(),
            ..IdentityProvider::default()
        }),
        (None, Some(alias)) => {
            let aliases: Vec<&str> = door
                .oidc_providers
                .iter()
                .map(|provider| provider.alias.as_str())
                .collect();
            let hint = match aliases.as_slice() {
                [] => "leave out --provider".to_owned(),
                aliases => format!("choose one of: {}", aliases.join(", ")),
            };
            Err(Failure::usage(
                "provider",
                format!("this grid has no identity provider `{alias}` to sign in at"),
            )
            .hint(hint))
        }
    }
}

/// Forgets the certificate of a context, and the context.
pub fn logout(context: &Context) -> Result<(), Failure> {
    let name = context.config.context.clone();
    let folder = CredentialDirectory::of(&name)?;
    if !folder.0.exists() {
        return Err(
            Failure::not_found(format!("you are not logged in with the context `{name}`"))
                .hint("name another with `--context`"),
        );
    }
    contexts::remove_login(&user_file()?, &name, &folder.0)?;
    context.note(&format!("removed the context `{name}` and its certificate"));
    Ok(())
}

/// Shows who the caller is to the grid, and when the login ends.
pub async fn whoami(context: &Context) -> Result<(), Failure> {
    let caller = Caller::from(
        &context
            .grid()?
            .identities()
            .caller(GetCallerRequest {})
            .await?,
    );

    // A pipe can be read only once.
    let read = |path: Option<&Path>| fs::read(path.filter(|path| path.is_file())?).ok();
    let login_end = read(context.config.cert.as_deref()).and_then(|pem| client::login_end(&pem));
    let ca_pem = read(context.config.ca.as_deref()).unwrap_or_default();
    let root_end = super::doctor::expiries::root_ends(&ca_pem)
        .into_iter()
        .max();
    let caller = caller.with_login_end(login_end, root_end);

    context
        .output
        .one(&caller, &caller.name, || caller.screen())
}
