//! A stand-in for Amazon EC2 Auto Scaling: the four calls that the grid makes, as their documents say. Whoever holds it starts
//! and ends a worker for each instance. It also takes CloudWatch's `PutMetricData`, and scales out as target tracking would.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

/// Zones of every group.
const ZONES: [&str; 2] = ["eu-central-1a", "eu-central-1b"];

/// The maximum size of every group.
const MAX_SIZE: usize = 8;
/// An instance is listed as pending for so long after its launch, and as terminating after its end.
const TRANSITION: Duration = Duration::from_secs(12);

/// A change of an instance since the last poll.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// The instance with this id boots.
    Began(String),
    /// The instance with this id is gone.
    Ended(String),
}

#[derive(Debug, Default)]
struct Groups {
    /// The group of each running instance, by instance id.
    instances: BTreeMap<String, String>,
    /// By instance id: the group, the last transitional state, and the time at which that began.
    transitions: BTreeMap<String, (String, &'static str, Instant)>,
    /// The answer to each launch, by client token.
    launches: BTreeMap<String, String>,
    desired: BTreeMap<String, usize>,
    /// The groups that have no capacity.
    empty: BTreeSet<String>,
    changes: Vec<Change>,
    count: usize,
    /// Calls since the start; every seventh is throttled.
    calls: usize,
}

/// The service, at an address of its own.
#[derive(Debug)]
pub struct AutoScaling {
    url: String,
    groups: Arc<Mutex<Groups>>,
}

impl AutoScaling {
    /// Starts the service with these groups, which have no instances.
    pub fn start(names: &[&str]) -> Self {
        let groups =
            Groups { desired: names.iter().map(|name| ((*name).to_owned(), 0)).collect(), ..Groups::default() };
        let groups = Arc::new(Mutex::new(groups));
        let served = Arc::clone(&groups);
        Self { url: crate::serve(move |head, body| respond(head, body, &served)), groups }
    }

    /// The environment variables that point the AWS SDK at this service.
    pub fn variables(&self) -> [(&'static str, &str); 6] {
        [
            ("AWS_ENDPOINT_URL_AUTO_SCALING", &self.url),
            ("AWS_ENDPOINT_URL_CLOUDWATCH", &self.url),
            ("AWS_REGION", "eu-central-1"),
            ("AWS_ACCESS_KEY_ID", "AKIATEST"),
            ("AWS_SECRET_ACCESS_KEY", "secret"),
            ("AWS_EC2_METADATA_DISABLED", "true"),
        ]
    }

    fn groups(&self) -> MutexGuard<'_, Groups> {
        self.groups.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets whether a group is out of capacity.
    pub fn empty(&self, group: &str, is_empty: bool) {
        let mut groups = self.groups();
        if is_empty {
            groups.empty.insert(group.to_owned())
        } else {
            groups.empty.remove(group)
        };
    }

    /// Takes an instance back, as AWS does with a spot instance: its group replaces it.
    pub fn take_back(&self, instance: &str) {
        let mut groups = self.groups();
        // The grid may have terminated the instance already.
        let Some(group) = groups.instances.remove(instance) else { return };
        groups.end(&group, instance);
        groups.begin(&group);
    }

    /// The changes since the last call.
    pub fn changes(&self) -> Vec<Change> {
        std::mem::take(&mut self.groups().changes)
    }

    /// The number of launches requested by `LaunchInstances`.
    pub fn launches(&self) -> usize {
        self.groups().launches.len()
    }

    /// The numbers of running and of desired instances.
    pub fn counts(&self) -> (usize, usize) {
        let groups = self.groups();
        (groups.instances.len(), groups.desired.values().sum())
    }
}

impl Groups {
    fn begin(&mut self, group: &str) -> String {
        self.count += 1;
        let id = format!("i-{:017x}", self.count);
        self.instances.insert(id.clone(), group.to_owned());
        self.transitions.insert(id.clone(), (group.to_owned(), "Pending:Wait", Instant::now()));
        self.changes.push(Change::Began(id.clone()));
        id
    }

    fn end(&mut self, group: &str, id: &str) {
        self.transitions.insert(id.to_owned(), (group.to_owned(), "Terminating:Wait", Instant::now()));
        self.changes.push(Change::Ended(id.to_owned()));
    }

    fn size(&self, group: &str) -> usize {
        self.instances.values().filter(|of| *of == group).count()
    }

    fn answer(&mut self, form: &BTreeMap<String, String>) -> Result<String, String> {
        let said = |name: &str| form.get(name).map(String::as_str).unwrap_or_default();
        match said("Action") {
            "DescribeAutoScalingGroups" => Ok(self.describe(said("AutoScalingGroupNames.member.1"))),
            "DescribeScalingActivities" if self.empty.contains(said("AutoScalingGroupName")) => {
                let why = "<StatusMessage>There is no Spot capacity available</StatusMessage>";
                Ok(format!("<Activities><member><StatusCode>Failed</StatusCode>{why}</member></Activities>"))
            }
            "DescribeScalingActivities" => Ok("<Activities/>".to_owned()),
            "PutMetricData" => self.track(form).ok_or_else(|| "no reservation of a known group".to_owned()),
            "LaunchInstances" => self.launch(said("AutoScalingGroupName"), said("ClientToken"), form),
            "TerminateInstanceInAutoScalingGroup" => {
                let id = said("InstanceId");
                let Some(group) = self.instances.remove(id) else {
                    return Err(format!("Instance Id not found - No managed instance found for instance ID: {id}"));
                };
                assert_eq!(said("ShouldDecrementDesiredCapacity"), "true", "it would be replaced");
                *self.desired.get_mut(&group).unwrap() -= 1;
                self.end(&group, id);
                Ok(String::new())
            }
            other => Err(format!("`{other}` isn't known here")),
        }
    }

    /// A policy with the target 100 for `CapacityReservation`, which never scales in.
    fn track(&mut self, form: &BTreeMap<String, String>) -> Option<String> {
        let (key, _) = form.iter().find(|(_, value)| *value == "CapacityReservation")?;
        let field = |name: &str| form.get(&key.replace("MetricName", name));
        let (group, percent) = (field("Dimensions.member.1.Value")?, field("Value")?.parse::<f64>().ok()?);
        let before = self.desired.contains_key(group).then(|| self.size(group))?;
        if percent > 100.0 {
            let desired = ((before as f64 * percent / 100.0).ceil() as usize).clamp(1, MAX_SIZE);
            if !self.empty.contains(group) {
                (before..desired).for_each(|_| _ = self.begin(group));
            }
            self.desired.insert(group.clone(), desired);
        }
        Some(String::new())
    }

    fn describe(&self, name: &str) -> String {
        if !self.desired.contains_key(name) {
            return "<AutoScalingGroups/>".to_owned();
        }
        let mut text = format!("<AutoScalingGroups><member><AutoScalingGroupName>{name}</AutoScalingGroupName>");
        let _ = write!(text, "<DesiredCapacity>{}</DesiredCapacity><AvailabilityZones>", self.desired[name]);
        ZONES.iter().for_each(|zone| _ = write!(text, "<member>{zone}</member>"));
        text += "</AvailabilityZones><Instances>";
        for (id, (_, passing, since)) in self.transitions.iter().filter(|(_, (group, ..))| group == name) {
            let settled = self.instances.contains_key(id).then_some("InService");
            let Some(state) = (since.elapsed() < TRANSITION).then_some(*passing).or(settled) else { continue };
            let _ = write!(text, "<member><InstanceId>{id}</InstanceId>");
            let _ = write!(text, "<LifecycleState>{state}</LifecycleState></member>");
        }
        text + "</Instances></member></AutoScalingGroups>"
    }

    fn launch(&mut self, group: &str, token: &str, form: &BTreeMap<String, String>) -> Result<String, String> {
        let zone = form.get("AvailabilityZones.member.1").filter(|zone| ZONES.contains(&zone.as_str()));
        let (Some(zone), true) = (zone, self.desired.contains_key(group) && !token.is_empty()) else {
            return Err("a launch names a group, one of its zones and a token".to_owned());
        };
        if let Some(earlier) = self.launches.get(token) {
            return Ok(earlier.clone());
        }
        if self.desired[group] >= MAX_SIZE {
            return Err(format!("the requested capacity would exceed the group's max size of {MAX_SIZE}"));
        }
        // One zone never has capacity, so the caller must try the next.
        let answer = if self.empty.contains(group) || zone == ZONES[1] {
            let code = "<ErrorCode>InsufficientInstanceCapacity</ErrorCode>";
            format!("<Errors><member><AvailabilityZone>{zone}</AvailabilityZone>{code}</member></Errors>")
        } else {
            *self.desired.get_mut(group).unwrap() += 1;
            let id = self.begin(group);
            format!("<Instances><member><InstanceIds><member>{id}</member></InstanceIds></member></Instances>")
        };
        self.launches.insert(token.to_owned(), answer.clone());
        Ok(answer)
    }
}

/// The status and the document that answer a request.
fn respond(head: &str, body: &str, groups: &Mutex<Groups>) -> (u16, String) {
    // No name or value that is read here has a letter that would be escaped.
    let pairs = body.split('&').filter_map(|pair| pair.split_once('='));
    let form: BTreeMap<String, String> = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let action = form.get("Action").cloned().unwrap_or_default();
    let service = if action == "PutMetricData" { "monitoring" } else { "autoscaling" };
    let mut groups = groups.lock().unwrap_or_else(PoisonError::into_inner);
    groups.calls += 1;
    let answer = if !head.contains(&format!("/eu-central-1/{service}/aws4_request")) {
        Err(("IncompleteSignature", "the request isn't signed".to_owned()))
    } else if groups.calls.is_multiple_of(7) && service == "autoscaling" {
        Err(("Throttling", "Rate exceeded".to_owned()))
    } else {
        groups.answer(&form).map_err(|message| ("ValidationError", message))
    };
    match answer {
        Ok(result) => (200, format!("<{action}Response><{action}Result>{result}</{action}Result></{action}Response>")),
        Err((code, message)) => {
            let error = format!("<Type>Sender</Type><Code>{code}</Code><Message>{message}</Message>");
            (400, format!("<ErrorResponse><Error>{error}</Error></ErrorResponse>"))
        }
    }
}
