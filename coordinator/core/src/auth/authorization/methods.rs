//! Every call that the messages know is open to the audience that its row names, as `audiences.txt` spells it out.

use std::collections::BTreeMap;

use prost::{Message, encoding};
use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorSet};
use proto::internal::{CallRequest, call_request::Request};
use proto::v1::{JobSpec, Role};

use super::{
    Grant, Rights, RoleBinding, UserRole,
    tests::{bob, state, whose},
};
use crate::core::{allows, audience_of, permission_for};

/// All messages, by their full names.
fn messages() -> BTreeMap<String, DescriptorProto> {
    let files = FileDescriptorSet::decode(proto::DESCRIPTORS).unwrap().file;
    let named = files.into_iter().flat_map(|file| {
        let package = file.package().to_owned();
        file.message_type
            .into_iter()
            .map(move |message| (format!(".{package}.{}", message.name()), message))
    });
    named.collect()
}

/// The call of this field, about a job, or the queue that the job is in.
fn call(
    messages: &BTreeMap<String, DescriptorProto>,
    field: &FieldDescriptorProto,
    job: u64,
) -> Request {
    let queue = whose(job).unwrap().1.to_owned();
    let spec = JobSpec {
        queue: queue.clone(),
        ..JobSpec::default()
    }
    .encode_to_vec();
    let mut content = Vec::new();
    for part in &messages[field.type_name()].field {
        let number = part.number() as u32;
        match part.name() {
            "job_id" | "job_ids" => encoding::uint64::encode(number, &job, &mut content),
            "spec" | "specs" => encoding::bytes::encode(number, &spec, &mut content),
            "name" | "queue" => encoding::string::encode(number, &queue, &mut content),
            _ => {}
        }
    }
    let mut request = Vec::new();
    encoding::bytes::encode(field.number() as u32, &content, &mut request);
    CallRequest::decode(&request[..]).unwrap().request.unwrap()
}

#[test]
fn every_call_says_who_may_make_it() {
    let messages = messages();
    let state = state(&[]);
    let lines = include_str!("audiences.txt")
        .lines()
        .filter(|line| !line.starts_with('#'));
    let table: Vec<Vec<&str>> = lines
        .map(|line| line.split_whitespace().collect())
        .collect();
    for field in &messages[".millgrid.internal.v1.CallRequest"].field {
        let calls: Vec<Request> = (1..=3).map(|job| call(&messages, field, job)).collect();
        if !allows(&calls[0]).contains(&Role::Client) {
            continue;
        }
        let allowed = |&column: &&str| {
            let (role, queue) = column.split_once('@').unwrap_or((column, ""));
            let role =
                UserRole::from_str_name(&format!("USER_ROLE_{}", role.to_uppercase())).unwrap();
            let roles = vec![RoleBinding {
                role: role.into(),
                queue: queue.to_owned(),
                ..RoleBinding::default()
            }];
            let caller = bob(Some(Grant {
                roles,
                ..Grant::default()
            }));
            let rights = Rights::of(&state, &caller);
            let jobs = calls
                .iter()
                .zip(1..)
                .filter(|(call, _)| rights.check(&permission_for(call), whose).is_ok());
            let jobs: String = jobs.map(|(_, job): (_, u64)| job.to_string()).collect();
            if jobs.is_empty() {
                "-".to_owned()
            } else {
                jobs
            }
        };
        let audience = format!("{:?}", audience_of(&calls[0]));
        let expected = table.iter().find(|line| line[0] == audience).unwrap();
        assert_eq!(
            table[0].iter().map(allowed).collect::<Vec<_>>(),
            &expected[1..],
            "{}: {audience}",
            field.name()
        );
    }
}
