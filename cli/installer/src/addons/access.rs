//! How to reach the optional services: the root module's output `addons`.

use serde::{Deserialize, Serialize};

use super::{Addon, rds_ca};
use crate::{settings::Settings, state::StateDirectory};

/// The local end of the forwarded connection to the database, which avoids a local PostgreSQL's port.
const LOCAL_SQL_PORT: u16 = 15432;

/// The services that exist.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Access {
    events: Option<Events>,
    accounting: Option<Database>,
    accelerator: Option<Accelerator>,
    step_functions: Option<StepFunctions>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Events {
    event_bus_arn: String,
    queue_url: Option<String>,
    topic_arn: Option<String>,
    stream_arn: Option<String>,
    table: Option<String>,
    undelivered_queue_url: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Database {
    identifier: String,
    host: String,
    url: String,
    password_parameter: String,
    backup_days: u32,
}

#[derive(Debug, Serialize, Deserialize)]
struct Accelerator {
    endpoint: String,
    addresses: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
struct StepFunctions {
    function: String,
    state_machine_arn: String,
    identity: String,
}

impl Access {
    /// The grid's URL through the accelerator.
    pub fn accelerator_endpoint(&self) -> Option<String> {
        self.accelerator
            .as_ref()
            .map(|accelerator| accelerator.endpoint.clone())
    }

    /// The addresses and commands with which to use each service.
    pub fn instructions(&self, state: &StateDirectory, settings: &Settings) -> Vec<String> {
        let region = &settings.region;
        let mut lines: Vec<String> = self.events.iter().flat_map(Events::instructions).collect();
        if settings.with.contains(&Addon::Traces) {
            lines.push(format!(
                "Traces: the service `millgrid` under X-Ray in the CloudWatch console of {region}"
            ));
        }
        lines.extend(
            self.accounting
                .iter()
                .flat_map(|database| database.instructions(state, region)),
        );
        if let Some(Accelerator {
            endpoint,
            addresses,
        }) = &self.accelerator
        {
            lines.push(format!(
                "Accelerator: {endpoint}, which always resolves to {}",
                addresses.join(" and ")
            ));
        }
        if let Some(StepFunctions {
            function,
            state_machine_arn,
            identity,
        }) = &self.step_functions
        {
            let input = r#"'{"command": ["echo", "hello"]}'"#;
            lines.extend([
                format!(
                    "Step Functions: the Lambda function {function} submits jobs as {identity}"
                ),
                format!("  aws stepfunctions start-execution --region {region} --input {input} \\"),
                format!("    --state-machine-arn {state_machine_arn}"),
            ]);
        }
        lines
    }

    /// The data that the services hold, for the question of `down`.
    pub fn stored_data(&self) -> Vec<String> {
        let database = self.accounting.iter().map(|Database { identifier, backup_days, .. }| {
            format!("the accounting database {identifier}, whose backups outlast it by up to {backup_days} days")
        });
        let table = self
            .events
            .iter()
            .filter_map(|events| events.table.as_ref());
        let queue = self
            .events
            .iter()
            .filter_map(|events| events.queue_url.as_ref());
        database
            .chain(table.map(|table| format!("the DynamoDB table {table}")))
            .chain(queue.map(|queue| format!("the unread events in {queue}")))
            .collect()
    }
}

impl Events {
    fn instructions(&self) -> Vec<String> {
        let destinations = [
            ("SQS", &self.queue_url),
            ("SNS", &self.topic_arn),
            ("Kinesis", &self.stream_arn),
            ("DynamoDB", &self.table),
        ];
        let mut lines = vec![format!("Events: {}", self.event_bus_arn)];
        for (service, place) in destinations {
            lines.extend(place.iter().map(|place| format!("  {service:<9} {place}")));
        }
        lines
    }
}

impl Database {
    fn instructions(&self, state: &StateDirectory, region: &str) -> Vec<String> {
        let Self {
            host,
            url,
            password_parameter,
            ..
        } = self;
        let name = &state.name;
        let ca = state
            .terraform()
            .join(rds_ca::file_name(region))
            .display()
            .to_string();
        let ca = shlex::try_quote(&ca).unwrap_or_default();
        let aws = format!("aws --region {region} --output text");
        vec![
            format!("Accounting: {url}"),
            "  To run SQL, forward a port through a coordinator:".to_owned(),
            format!(
                "    {aws} ssm start-session --document-name AWS-StartPortForwardingSessionToRemoteHost \\"
            ),
            format!(
                "      --parameters host={host},portNumber=5432,localPortNumber={LOCAL_SQL_PORT} \\"
            ),
            format!("      --target $({aws} autoscaling describe-auto-scaling-groups \\"),
            format!(
                "        --auto-scaling-group-names {name}-c1 --query 'AutoScalingGroups[0].Instances[0].InstanceId')"
            ),
            "  Then, in a second terminal:".to_owned(),
            format!("    PGPASSWORD=$({aws} ssm get-parameter --with-decryption \\"),
            format!(
                "      --name {password_parameter} --query Parameter.Value) PGSSLROOTCERT={ca} \\"
            ),
            format!(
                "      psql '{url}?hostaddr=127.0.0.1&port={LOCAL_SQL_PORT}&sslmode=verify-full'"
            ),
            "  `millgrid accounting load` adds the jobs that ended before accounting was on."
                .to_owned(),
        ]
    }
}
