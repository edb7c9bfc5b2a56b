//! EC2's calls for volumes.

use std::{collections::BTreeMap, fmt::Write};

use super::{Answer, ME, State};

type Fields = BTreeMap<String, String>;

/// A volume.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FakeVolume {
    /// `vol-...`.
    pub id: String,
    /// The volume's state; empty at first, while it isn't listed yet.
    pub state: String,
    /// Instance, device, state and whether it ends with the instance.
    pub attachment: Option<(String, String, String, bool)>,
    /// The volume's tags.
    pub tags: BTreeMap<String, String>,
}

impl FakeVolume {
    /// An available volume.
    pub fn new(id: &str, tags: &[(&str, &str)]) -> Self {
        let tags = tags
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
            .collect();
        Self {
            id: id.to_owned(),
            state: "available".to_owned(),
            attachment: None,
            tags,
        }
    }

    /// Attaches the volume to an instance.
    pub fn of(mut self, instance: &str) -> Self {
        self.state = "in-use".to_owned();
        self.attachment = Some((
            instance.to_owned(),
            "/dev/sdf".to_owned(),
            "attached".to_owned(),
            false,
        ));
        self
    }

    /// Advances the volume by one state.
    fn advance(&mut self) {
        match self.state.as_str() {
            "" => self.state = "creating".to_owned(),
            "creating" => self.state = "available".to_owned(),
            _ => {}
        }
        match self.attachment.as_mut().map(|attachment| &mut attachment.2) {
            Some(state) if state == "attaching" => *state = "attached".to_owned(),
            Some(state) if state == "detaching" => {
                (self.attachment, self.state) = (None, "available".to_owned());
            }
            _ => {}
        }
    }

    fn show(&self) -> String {
        let mut text = format!(
            "<item><volumeId>{}</volumeId><status>{}</status><attachmentSet>",
            self.id, self.state
        );
        if let Some((instance, device, state, ends)) = &self.attachment {
            write!(
                text,
                "<item><instanceId>{instance}</instanceId><device>{device}</device><status>{state}</status>\
                 <deleteOnTermination>{ends}</deleteOnTermination></item>"
            )
            .unwrap();
        }
        text += "</attachmentSet><tagSet>";
        for (key, value) in &self.tags {
            write!(text, "<item><key>{key}</key><value>{value}</value></item>").unwrap();
        }
        text + "</tagSet></item>"
    }
}

pub fn refuse(code: &str) -> Answer {
    (
        400,
        format!(
            "<Response><Errors><Error><Code>{code}</Code><Message>no</Message></Error></Errors></Response>"
        ),
    )
}

pub fn answer(fields: &Fields, state: &mut State) -> Answer {
    if state.throttled > 0 {
        state.throttled -= 1;
        return refuse("RequestLimitExceeded");
    }
    let action = &fields["Action"];
    let done = carry_out(fields, state);
    match &mut state.calls_left {
        Some(0) => return refuse("UnauthorizedOperation"),
        Some(left) => *left -= 1,
        None => {}
    }
    done.map_or_else(refuse, |body| {
        (200, format!("<{action}Response>{body}</{action}Response>"))
    })
}

fn carry_out(fields: &Fields, state: &mut State) -> Result<String, &'static str> {
    let field = |key: &str| fields.get(key).cloned().unwrap_or_default();
    let action = field("Action");
    match action.as_str() {
        "DescribeVolumes" => return Ok(list(fields, state)),
        "DescribeInstances" => return Ok(instances(fields, state)),
        _ => state.calls.push(action.clone()),
    }
    if action == "CreateVolume" {
        return Ok(format!("<volumeId>{}</volumeId>", create(fields, state)));
    }
    if action == "ModifyInstanceAttribute" {
        let device = field("BlockDeviceMapping.1.DeviceName");
        let mut attachments = state
            .volumes
            .iter_mut()
            .filter_map(|volume| volume.attachment.as_mut());
        let attachment = attachments
            .find(|attachment| attachment.1 == device)
            .ok_or("InvalidParameterValue")?;
        attachment.3 = field("BlockDeviceMapping.1.Ebs.DeleteOnTermination") == "true";
        return Ok(String::new());
    }
    let id = fields
        .get("VolumeId")
        .cloned()
        .unwrap_or_else(|| field("ResourceId.1"));
    let volume = state
        .volumes
        .iter_mut()
        .find(|volume| volume.id == id)
        .ok_or("InvalidVolume.NotFound")?;
    match (action.as_str(), &mut volume.attachment) {
        ("CreateTags", _) => drop(volume.tags.insert(field("Tag.1.Key"), field("Tag.1.Value"))),
        ("AttachVolume", None) if volume.state == "available" => {
            volume.state = "in-use".to_owned();
            volume.attachment = Some((
                field("InstanceId"),
                field("Device"),
                "attaching".to_owned(),
                false,
            ));
        }
        ("DeleteVolume", None) => state.volumes.retain(|volume| volume.id != id),
        ("AttachVolume" | "DeleteVolume", _) => return Err("VolumeInUse"),
        ("DetachVolume", Some(attachment)) if !fields.contains_key("Force") => {
            attachment.2 = "detaching".to_owned()
        }
        _ => return Err("IncorrectState"),
    }
    Ok(String::new())
}

fn create(fields: &Fields, state: &mut State) -> String {
    if let Some(id) = state.tokens.get(&fields["ClientToken"]) {
        return id.clone();
    }
    let id = format!("vol-{}", state.volumes.len() + 1);
    state
        .tokens
        .insert(fields["ClientToken"].clone(), id.clone());
    let tag = |number: usize| {
        let part = |part: &str| {
            fields
                .get(&format!("TagSpecification.1.Tag.{number}.{part}"))
                .cloned()
        };
        Some((part("Key")?, part("Value")?))
    };
    state.volumes.push(FakeVolume {
        id: id.clone(),
        tags: (1..).map_while(tag).collect(),
        ..FakeVolume::default()
    });
    id
}

/// Values of a filter.
fn filter<'a>(fields: &'a Fields, name: &str) -> Vec<&'a str> {
    let number = fields
        .iter()
        .find(|(_, value)| *value == name)
        .and_then(|(key, _)| key.strip_suffix(".Name"))
        .unwrap();
    let beginning = format!("{number}.Value.");
    fields
        .iter()
        .filter(|(key, _)| key.starts_with(&beginning))
        .map(|(_, value)| value.as_str())
        .collect()
}

fn list(fields: &Fields, state: &mut State) -> String {
    assert_eq!(filter(fields, "availability-zone"), [super::ZONE]);
    if fields.values().any(|value| value == "tag-key") {
        let tag = filter(fields, "tag-key")[0];
        let states = filter(fields, "status");
        let found = state
            .volumes
            .iter()
            .filter(|one| one.tags.contains_key(tag) && states.contains(&&*one.state));
        // As on EC2, a page may be empty although more follow.
        if !fields.contains_key("NextToken") {
            return "<volumeSet/><nextToken>2</nextToken>".to_owned();
        }
        return format!(
            "<volumeSet>{}</volumeSet>",
            found.map(FakeVolume::show).collect::<String>()
        );
    }
    let tag = fields
        .values()
        .find_map(|value| value.strip_prefix("tag:"))
        .unwrap();
    let wanted = filter(fields, &format!("tag:{tag}"));
    let mut text = "<volumeSet>".to_owned();
    for volume in &mut state.volumes {
        if !volume.state.is_empty()
            && volume
                .tags
                .get(tag)
                .is_some_and(|value| wanted.contains(&value.as_str()))
        {
            text += &volume.show();
        }
        volume.advance();
    }
    text + "</volumeSet>"
}

fn instances(fields: &Fields, state: &mut State) -> String {
    let mut text = "<reservationSet>".to_owned();
    for id in filter(fields, "instance-id") {
        let known = state.instances.get(id).map(String::as_str);
        let Some(found) = known.or((id == ME).then_some("running")) else {
            continue;
        };
        let attachments = state
            .volumes
            .iter()
            .filter_map(|volume| volume.attachment.as_ref());
        let devices: String = attachments
            .filter(|attachment| attachment.0 == id)
            .map(|attachment| format!("<item><deviceName>{}</deviceName></item>", attachment.1))
            .collect();
        write!(
            text,
            "<item><instancesSet><item><instanceId>{id}</instanceId><instanceState><code>0</code><name>{found}</name>\
             </instanceState><blockDeviceMapping>{devices}</blockDeviceMapping></item></instancesSet></item>"
        )
        .unwrap();
    }
    text + "</reservationSet>"
}
