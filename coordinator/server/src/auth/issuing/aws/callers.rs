//! Maps AWS identities to identities of the grid.

use std::collections::{BTreeMap, BTreeSet};

use proto::v1::Role;

use super::{AwsRole, ProofError, Proven, Settings, SettingsError, refused, service::Caller};

/// Roles and accounts that are let in.
#[derive(Clone)]
pub struct Callers {
    /// Each role that makes workers, by account and name. Partitions don't matter: the STS of one knows
    /// nobody of another.
    workers: BTreeMap<(String, String), AwsRole>,
    accounts: BTreeSet<String>,
}

impl Callers {
    /// Reads `settings`, none of which may be ambiguous.
    pub fn new(settings: &Settings) -> Result<Self, SettingsError> {
        let mut workers = BTreeMap::new();
        for role in &settings.roles {
            let (account, name) =
                role_of(&role.arn).ok_or_else(|| SettingsError::Role(role.arn.clone()))?;
            if workers.insert(key(account, name), role.clone()).is_some() {
                return Err(SettingsError::SameRole(role.arn.clone()));
            }
        }
        if let Some(account) = settings
            .accounts
            .iter()
            .find(|account| !is_account(account))
        {
            return Err(SettingsError::Account(account.clone()));
        }
        Ok(Self {
            workers,
            accounts: settings.accounts.iter().cloned().collect(),
        })
    }

    /// These callers and the workers of declared pools, whose roles yield to configured ones.
    pub fn with_roles(&self, roles: Vec<AwsRole>) -> Self {
        let mut all = self.clone();
        for role in roles {
            if let Some(key) = role_of(&role.arn).map(|(account, name)| key(account, name)) {
                all.workers.entry(key).or_insert(role);
            }
        }
        all
    }

    /// Whether the caller is an instance or a container whose role is not among those of workers.
    pub fn is_unknown_instance(&self, caller: &Caller) -> bool {
        let Some(Principal::Role { name, session }) = parse(caller) else {
            return false;
        };
        is_machine(session) && !self.workers.contains_key(&key(&caller.account, name))
    }

    /// The grid's identity for `caller`, if its role or account is admitted.
    pub fn find(&self, caller: &Caller) -> Result<Proven, ProofError> {
        let account = &caller.account;
        let somebody = parse(caller).ok_or_else(|| {
            refused(
                "AWS knows the caller neither as a role nor as a user",
                "use the credentials of a role; root and federated credentials aren't accepted",
            )
        })?;
        if let Principal::Role { name, session } = somebody
            && let Some(role) = self.workers.get(&key(account, name))
        {
            if !is_machine(session) {
                return Err(refused(
                    format!(
                        "the role `{name}` is for workers, and `{session}` is not an EC2 instance, ECS task or EKS pod"
                    ),
                    "use another role; for a pod with IRSA, set AWS_ROLE_SESSION_NAME to `eks-` and the pod's name",
                ));
            }
            let name = session.to_owned();
            let pool = role.pool.clone();
            let labels = role.labels.clone();
            return Ok(Proven {
                role: Role::Worker,
                name,
                groups: Vec::new(),
                pool,
                labels,
            });
        }
        if !self.accounts.contains(account) {
            return Err(refused(
                format!("neither the AWS account {account} nor this role of it is let in"),
                "use credentials of an account or role that the coordinators' configuration names",
            ));
        }
        let name = match somebody {
            Principal::Role { name, .. } => format!("aws:{account}/{name}"),
            Principal::User { name } => format!("aws:{account}/user/{name}"),
        };
        Ok(Proven {
            role: Role::Client,
            name,
            groups: Vec::new(),
            pool: String::new(),
            labels: BTreeMap::new(),
        })
    }
}

#[derive(Clone, Copy)]
enum Principal<'a> {
    Role { name: &'a str, session: &'a str },
    User { name: &'a str },
}

/// `arn:aws:sts::ACCOUNT:assumed-role/ROLE/SESSION`, without the role's path, or `arn:aws:iam::ACCOUNT:user/PATH/USER`.
fn parse(caller: &Caller) -> Option<Principal<'_>> {
    let [_, service, account, resource] = arn(&caller.arn)?;
    if account != caller.account || !is_account(account) {
        return None;
    }
    let (kind, rest) = resource.split_once('/')?;
    let somebody = match (service, kind) {
        ("sts", "assumed-role") => {
            let (name, session) = rest.split_once('/')?;
            Principal::Role { name, session }
        }
        // An account has one user of a name, whatever the path.
        ("iam", "user") => Principal::User {
            name: rest.rsplit('/').next()?,
        },
        _ => return None,
    };
    let is_known = match somebody {
        Principal::Role { name, session } => is_name(name) && is_name(session),
        Principal::User { name } => is_name(name),
    };
    is_known.then_some(somebody)
}

/// Account and name of `arn:aws:iam::ACCOUNT:role/PATH/NAME`.
fn role_of(text: &str) -> Option<(&str, &str)> {
    let [_, service, account, resource] = arn(text)?;
    let name = resource.strip_prefix("role/")?.rsplit('/').next()?;
    (service == "iam" && is_account(account) && is_name(name)).then_some((account, name))
}

/// Splits an ARN without a region into partition, service, account and resource.
fn arn(text: &str) -> Option<[&str; 4]> {
    let mut parts = text.splitn(6, ':');
    let mut next = || parts.next();
    let arn = next()?;
    let partition = next()?;
    let service = next()?;
    let region = next()?;
    let account = next()?;
    let resource = next()?;
    (arn == "arn" && partition.starts_with("aws") && region.is_empty())
        .then_some([partition, service, account, resource])
}

/// Names that differ in case alone are one (docs.aws.amazon.com/IAM/latest/APIReference/API_CreateRole.html).
fn key(account: &str, role: &str) -> (String, String) {
    (account.to_owned(), role.to_ascii_lowercase())
}

fn is_account(text: &str) -> bool {
    text.len() == 12 && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Whether the text is a valid IAM name of a role, user or session, 64 letters at most
/// (docs.aws.amazon.com/IAM/latest/UserGuide/reference_iam-quotas.html).
fn is_name(text: &str) -> bool {
    (1..=64).contains(&text.len())
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"_+=,.@-".contains(&byte))
}

/// Whether a session name is one that AWS gives to a single machine: an instance id (`i-` and 17 hexadecimal digits; 8 until
/// 2016), an ECS task id (32 digits), or `eks-CLUSTER-POD-UUID` of EKS Pod Identity.
/// A worker's role admits only such names, so that two workers never share one.
fn is_machine(session: &str) -> bool {
    let is_hex = |digits: &str| {
        digits
            .bytes()
            .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    };
    match session.split_once('-') {
        Some(("i", digits)) => matches!(digits.len(), 8 | 17) && is_hex(digits),
        Some((prefix, pod)) => prefix == "eks" && !pod.is_empty(),
        None => session.len() == 32 && is_hex(session),
    }
}
