//! Additional users of a local grid, for trying out roles.

use std::fs;

use cli_base::{
    connection::authority::{self, Files},
    grammar::role::Role,
};
use proto::v1::{ListRolesRequest, RoleBinding, SetRoleRequest, UserRole};

use super::{error::DevError, state::State};

/// The certificate and key of the user who started the grid, who may do everything.
pub fn owner(state: &State) -> Files {
    let ca = state.ca();
    Files {
        cert: ca.join("client.pem"),
        key: ca.join("client.key"),
    }
}

/// A user of this name, made when there is none, with this role and no other.
pub async fn find(state: &State, name: &str, role: Role) -> Result<Files, DevError> {
    let folder = state.ca().join("users");
    let known = Files {
        cert: folder.join(format!("{name}.pem")),
        key: folder.join(format!("{name}.key")),
    };
    let files = match authority::issue_user(&state.ca(), name, &folder) {
        Err(authority::AuthorityError::Exists(_)) => known,
        made => made?,
    };
    set_role(state, name, role.into()).await.map_err(|error| {
        DevError::Other(format!(
            "can't give `{name}` a role: {error}; start the grid with `millgrid dev`, and try again"
        ))
    })?;
    Ok(files)
}

/// A client with the identity of the user who started the grid.
pub fn grid(state: &State) -> Result<client::Grid, client::Error> {
    let read = |path| fs::read(path).unwrap_or_default();
    let endpoints = state
        .started()
        .map(|record| record.endpoints())
        .unwrap_or_default();
    let owner = owner(state);
    let settings = client::Settings::new(
        endpoints,
        read(state.ca().join("ca.pem")),
        read(owner.cert),
        read(owner.key),
    );
    client::Grid::connect(settings)
}

async fn set_role(state: &State, name: &str, role: UserRole) -> Result<(), client::Error> {
    let grid = grid(state)?;
    let binding = RoleBinding {
        subject: name.to_owned(),
        role: role.into(),
        queue: String::new(),
    };
    let known = grid.identities().roles(ListRolesRequest {}).await?.roles;
    let others = known
        .iter()
        .filter(|bound| bound.subject == name && **bound != binding);
    for bound in others {
        let revoke = SetRoleRequest {
            binding: Some(bound.clone()),
            revoked: true,
            ..SetRoleRequest::default()
        };
        grid.identities().set_role(revoke).await?;
    }
    if !known.contains(&binding) {
        grid.identities()
            .set_role(SetRoleRequest {
                binding: Some(binding),
                ..SetRoleRequest::default()
            })
            .await?;
    }
    Ok(())
}
