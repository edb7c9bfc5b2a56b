//! The handlers of `DefinitionService`. The scheduler validates their fields.

use proto::{
    internal::{
        Caller, DeregisterDefinition, Refusal, RegisterDefinition, ShareDefinition,
        call_response::Response, command::Command,
    },
    v1,
};
use scheduler::State;

use crate::{
    auth::authorization::{Permission, Rights},
    calls::CallOrigin,
    core::context::Context,
    jobs::stamps::stamp,
    raft::{consistency::ConsistencyChecker, proposals::Waiter},
};

pub(crate) fn register(
    context: &Context,
    consistency: &ConsistencyChecker,
    origin: &CallOrigin,
    mut asked: v1::RegisterDefinitionRequest,
) -> Result<Command, Refusal> {
    consistency.check_new_work(context)?;
    let request = stamp(origin, &mut asked, |asked| &mut asked.request_id);
    Ok(Command::RegisterDefinition(RegisterDefinition {
        request,
        name: asked.name,
        body: asked.body,
    }))
}

pub(crate) fn list(
    state: &State,
    caller: &Caller,
    asked: &v1::ListDefinitionsRequest,
) -> Result<Response, Refusal> {
    Ok(Response::ListDefinitions(
        state.definitions(&caller.name, asked)?,
    ))
}

/// Refuses a caller who names another owner and doesn't operate the grid.
pub(crate) fn check_owner(state: &State, caller: &Caller, owner: &str) -> Result<(), Refusal> {
    if owner.is_empty() || owner == caller.name {
        return Ok(());
    }
    Rights::of(state, caller).check(&Permission::all(), |_| None)
}

pub(crate) fn deregister(
    context: &mut Context,
    origin: &CallOrigin,
    mut asked: v1::DeregisterDefinitionRequest,
) -> Result<(), Refusal> {
    let command = DeregisterDefinition {
        request: stamp(origin, &mut asked, |asked| &mut asked.request_id),
        owner: owner_or_caller(asked.owner, origin),
        name: asked.name,
        revision: asked.revision,
        by_operator: Rights::of(context.state(), &origin.caller).operates_grid(),
    };
    context.propose(
        Command::DeregisterDefinition(command),
        Waiter::Removal(origin.call),
    )
}

pub(crate) fn share(origin: &CallOrigin, mut asked: v1::ShareDefinitionRequest) -> Command {
    let request = stamp(origin, &mut asked, |asked| &mut asked.request_id);
    let v1::ShareDefinitionRequest {
        name,
        revision,
        owner,
        shared,
        ..
    } = asked;
    Command::ShareDefinition(ShareDefinition {
        request,
        owner: owner_or_caller(owner, origin),
        name,
        revision,
        shared,
    })
}

fn owner_or_caller(owner: String, origin: &CallOrigin) -> String {
    if owner.is_empty() {
        origin.caller.name.clone()
    } else {
        owner
    }
}
