//! Who may read and change job definitions.

use proto::internal::{Caller, call_request::Request, call_response::Response};
use proto::v1::{self, UserRole};

use crate::{harness::Harness, sample::user};

fn active(harness: &mut Harness, caller: &Caller) -> Vec<u32> {
    let list = v1::ListDefinitionsRequest {
        active: Some(true),
        ..Default::default()
    };
    match harness.call(caller.clone(), Request::ListDefinitions(list)) {
        Ok(Response::ListDefinitions(page)) => {
            page.definitions.iter().map(|one| one.revision).collect()
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_definition_is_private_until_an_operator_shares_it() {
    let mut harness = Harness::leader();
    let [ann, bob] = ["ann", "bob"].map(|name| user(name, UserRole::Submitter));
    let olga = user("olga", UserRole::Operator);
    for id in ["first", "first", "second"] {
        let register = v1::RegisterDefinitionRequest {
            request_id: id.into(),
            name: "fit".into(),
            body: "{}".into(),
        };
        harness
            .call(ann.clone(), Request::RegisterDefinition(register))
            .unwrap();
    }
    assert_eq!(
        [&ann, &bob].map(|caller| active(&mut harness, caller)),
        [vec![2, 1], vec![]]
    );
    let share = v1::ShareDefinitionRequest {
        name: "fit".into(),
        owner: "ann".into(),
        shared: true,
        ..Default::default()
    };
    harness
        .call(olga.clone(), Request::ShareDefinition(share))
        .unwrap();
    assert_eq!(active(&mut harness, &bob), [2]);

    for (caller, owner, revision, refusal) in [
        (&bob, "ann", 1, Some("PERMISSION_DENIED")),
        (&bob, "", 1, Some("DEFINITION_NOT_FOUND")),
        (&ann, "", 2, Some("DEFINITION_SHARED")),
        (&ann, "ann", 1, None),
        (&olga, "ann", 2, None),
    ] {
        let asked = v1::DeregisterDefinitionRequest {
            name: "fit".into(),
            owner: owner.into(),
            revision,
            ..Default::default()
        };
        let answer = harness.call(caller.clone(), Request::DeregisterDefinition(asked));
        assert_eq!(
            answer.err().as_deref(),
            refusal,
            "{} {owner} {revision}",
            caller.name
        );
    }
    assert!(active(&mut harness, &ann).is_empty());
}
