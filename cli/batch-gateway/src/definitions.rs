//! Job definitions, which the grid stores as JSON.

use proto::v1;
use serde_json::{Value, json};

use super::{
    Call,
    error::{ApiError, ApiResult, ErrorKind, ensure, invalid},
    json::{decode, encode, extended, shapes},
    model::JobDefinition,
    names::{DefinitionRef, check_name},
    paging::{invalid_token, next_token, page_size},
    spec,
};

shapes! {
    pub struct DescribeJobDefinitions {
        job_definitions: Vec<String>,
        job_definition_name: String,
        status: Option<String>,
        max_results: Option<usize>,
        next_token: Option<String>,
    }

    pub struct DeregisterJobDefinition {
        job_definition: String,
    }
}

pub async fn register(call: &Call, definition: JobDefinition) -> ApiResult<Value> {
    check_name("jobDefinitionName", &definition.job_definition_name)?;
    spec::of_definition(&definition)?;
    let request_id = call.request_id.clone();
    let body = encode(json!(definition)).into();
    let request = v1::RegisterDefinitionRequest {
        request_id,
        name: definition.job_definition_name,
        body,
    };
    let stored = call.grid.definitions().register(request).await?;
    Ok(identity(call, &stored))
}

pub async fn deregister(call: &Call, request: DeregisterJobDefinition) -> ApiResult<Value> {
    let DefinitionRef { name, revision } = parse("jobDefinition", &request.job_definition)?;
    ensure(
        revision > 0,
        "jobDefinition",
        "needs a revision, as in NAME:1",
    )?;
    let own = v1::DeregisterDefinitionRequest {
        name,
        revision,
        ..Default::default()
    };
    if let Err(error) = call.grid.definitions().deregister(own).await {
        if error.code() != tonic::Code::NotFound {
            return Err(error.into());
        }
        // Inactive revisions are deleted in time, so a missing one is no error.
        let is_shared = active(call, &request.job_definition).await.is_ok();
        ensure(
            !is_shared,
            "jobDefinition",
            "is shared by another user; only its owner can deregister it",
        )?;
    }
    Ok(json!({}))
}

/// A token is `POSITION/TOKEN`: the entry of `jobDefinitions` to go on with, and the grid's token for it.
pub async fn describe(call: &Call, request: DescribeJobDefinitions) -> ApiResult<Value> {
    let size = page_size("maxResults", request.max_results, 100)?;
    let queries = request.queries()?;
    let token = request
        .next_token
        .and_then(next_token)
        .unwrap_or_else(|| "0/".to_owned());
    let (position, token) = token.split_once('/').ok_or_else(invalid_token)?;
    let mut position = position.parse::<usize>().map_err(|_| invalid_token())?;
    let mut token = token.to_owned();
    let mut found = Vec::new();
    while position < queries.len() && found.len() < size {
        let page_size = (size - found.len()) as u32;
        let query = v1::ListDefinitionsRequest {
            page_size,
            page_token: token,
            ..queries[position].clone()
        };
        let page = call.grid.definitions().list(query).await?;
        found.extend(page.definitions.iter().map(|stored| detail(call, stored)));
        token = page.next_page_token;
        position += usize::from(token.is_empty());
    }
    Ok(
        json!({ "jobDefinitions": found, "nextToken": (position < queries.len()).then(|| format!("{position}/{token}")) }),
    )
}

/// The named revision if it is active, or without a number the newest active one.
/// Definitions aren't cached, so a submit always sees the newest revision.
pub async fn active(call: &Call, reference: &str) -> ApiResult<(u32, JobDefinition)> {
    let DefinitionRef { name, revision } = parse("jobDefinition", reference)?;
    let request = v1::ListDefinitionsRequest {
        name,
        revision,
        active: Some(true),
        page_size: 1,
        ..Default::default()
    };
    let Some(stored) = call
        .grid
        .definitions()
        .list(request)
        .await?
        .definitions
        .pop()
    else {
        let advice = "register it, or ask an operator to run `millgrid batch share`";
        let message =
            format!("job definition `{reference}` doesn't exist or is inactive; {advice}");
        return Err(ApiError::new(ErrorKind::NotFound, message));
    };
    Ok((
        stored.revision,
        JobDefinition {
            job_definition_name: stored.name,
            ..decode(&stored.body)?
        },
    ))
}

impl DescribeJobDefinitions {
    fn queries(&self) -> ApiResult<Vec<v1::ListDefinitionsRequest>> {
        let active = match self.status.as_deref() {
            None => None,
            Some("ACTIVE") => Some(true),
            Some("INACTIVE") => Some(false),
            Some(_) => return Err(invalid("status", "must be ACTIVE or INACTIVE")),
        };
        let query = |name, revision| v1::ListDefinitionsRequest {
            name,
            revision,
            active,
            ..Default::default()
        };
        if self.job_definitions.is_empty() {
            return Ok(vec![query(self.job_definition_name.clone(), 0)]);
        }
        ensure(
            self.job_definitions.len() <= 100,
            "jobDefinitions",
            "must have at most 100 entries",
        )?;
        ensure(
            self.job_definition_name.is_empty(),
            "jobDefinitions",
            "can't be used with `jobDefinitionName`",
        )?;
        let named = self
            .job_definitions
            .iter()
            .map(|text| parse("jobDefinitions", text));
        named
            .map(|one| one.map(|one| query(one.name, one.revision)))
            .collect()
    }
}

fn parse(field: &str, text: &str) -> ApiResult<DefinitionRef> {
    text.parse().map_err(|problem| invalid(field, problem))
}

fn identity(call: &Call, stored: &v1::Definition) -> Value {
    let arn = call.arn(
        "job-definition",
        &format!("{}:{}", stored.name, stored.revision),
    );
    json!({ "jobDefinitionName": stored.name, "revision": stored.revision, "jobDefinitionArn": arn })
}

fn detail(call: &Call, stored: &v1::Definition) -> Value {
    // A body that another program stored is still listed, so that its owner can deregister it.
    let definition: JobDefinition = decode(&stored.body).unwrap_or_default();
    let mut detail = extended(&definition, identity(call, stored));
    detail["status"] = if stored.active { "ACTIVE" } else { "INACTIVE" }.into();
    detail["containerOrchestrationType"] = "ECS".into();
    detail
}
