//! EC2's answers, in XML.

use std::collections::BTreeMap;

use aws_smithy_xml::decode::{Document, ScopedDecoder, XmlDecodeError, try_data};

use super::{Attachment, Instance, Volume, VolumeState};

type Read<T> = Result<T, XmlDecodeError>;

/// Parses the response of `DescribeVolumes`.
pub fn volumes(body: &[u8]) -> Read<Vec<Volume>> {
    let mut volumes = Vec::new();
    items(&mut Document::try_from(body)?.root_element()?, "volumeSet", |item| {
        volumes.push(volume(item)?);
        Ok(())
    })?;
    Ok(volumes)
}

/// Parses the response of `DescribeInstances`.
pub fn instances(body: &[u8]) -> Read<BTreeMap<String, Instance>> {
    let mut instances = BTreeMap::new();
    items(&mut Document::try_from(body)?.root_element()?, "reservationSet", |reservation| {
        items(reservation, "instancesSet", |item| {
            let (id, found) = instance(item)?;
            instances.insert(id, found);
            Ok(())
        })
    })?;
    Ok(instances)
}

/// Parses the response of `CreateVolume`.
pub fn volume_id(body: &[u8]) -> Read<String> {
    let [id] = texts(&mut Document::try_from(body)?.root_element()?, ["volumeId"])?;
    if id.is_empty() { Err(XmlDecodeError::custom("no volumeId")) } else { Ok(id) }
}

/// Ignores the response of a call whose result isn't needed.
pub fn nothing(_: &[u8]) -> Read<()> {
    Ok(())
}

/// Code and message of a call that was refused.
pub fn refusal(body: &[u8]) -> Read<(String, String)> {
    let (mut code, mut message) = (String::new(), String::new());
    items(&mut Document::try_from(body)?.root_element()?, "Errors", |error| {
        [code, message] = texts(error, ["Code", "Message"])?;
        Ok(())
    })?;
    if code.is_empty() { Err(XmlDecodeError::custom("no code")) } else { Ok((code, message)) }
}

fn volume(item: &mut ScopedDecoder) -> Read<Volume> {
    let mut volume = Volume::default();
    each(item, |name, element| {
        match name {
            "volumeId" => volume.id = text(element)?,
            "status" => {
                volume.state = match text(element)?.as_str() {
                    "creating" => VolumeState::Creating,
                    "available" => VolumeState::Available,
                    "in-use" => VolumeState::InUse,
                    "deleting" | "deleted" | "error" => VolumeState::Gone,
                    other => return Err(XmlDecodeError::custom(format!("a volume is `{other}`"))),
                }
            }
            "attachmentSet" => each(element, |_, item| {
                volume.attachment = Some(attachment(item)?);
                Ok(())
            })?,
            "tagSet" => each(element, |_, item| {
                let [key, value] = texts(item, ["key", "value"])?;
                volume.tags.insert(key, value);
                Ok(())
            })?,
            _ => {}
        }
        Ok(())
    })?;
    if volume.id.is_empty() { Err(XmlDecodeError::custom("a volume without an id")) } else { Ok(volume) }
}

fn attachment(item: &mut ScopedDecoder) -> Read<Attachment> {
    let [instance, device, status, ends] = texts(item, ["instanceId", "device", "status", "deleteOnTermination"])?;
    Ok(Attachment { instance, device, settled: status == "attached", ends_with_it: ends == "true" })
}

fn instance(item: &mut ScopedDecoder) -> Read<(String, Instance)> {
    let (mut id, mut instance) = (String::new(), Instance::default());
    each(item, |name, element| {
        match name {
            "instanceId" => id = text(element)?,
            "instanceState" => [instance.state] = texts(element, ["name"])?,
            "blockDeviceMapping" => each(element, |_, item| {
                instance.devices.extend(texts(item, ["deviceName"])?);
                Ok(())
            })?,
            _ => {}
        }
        Ok(())
    })?;
    Ok((id, instance))
}

/// Calls `take` with each element right below this one, and its name.
fn each(parent: &mut ScopedDecoder, mut take: impl FnMut(&str, &mut ScopedDecoder) -> Read<()>) -> Read<()> {
    while let Some(mut element) = parent.next_tag() {
        let name = element.start_el().local().to_owned();
        take(&name, &mut element)?;
    }
    Ok(())
}

/// Calls `take` with each item of the list `name` right below this element.
fn items(parent: &mut ScopedDecoder, name: &str, mut take: impl FnMut(&mut ScopedDecoder) -> Read<()>) -> Read<()> {
    each(parent, |found, list| if found == name { each(list, |_, item| take(item)) } else { Ok(()) })
}

/// The texts of these elements right below this one; empty for those that are missing.
fn texts<const N: usize>(parent: &mut ScopedDecoder, names: [&str; N]) -> Read<[String; N]> {
    let mut found = [const { String::new() }; N];
    each(parent, |name, element| {
        if let Some(index) = names.iter().position(|wanted| *wanted == name) {
            found[index] = text(element)?;
        }
        Ok(())
    })?;
    Ok(found)
}

fn text(element: &mut ScopedDecoder) -> Read<String> {
    Ok(try_data(element)?.into_owned())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// The example from EC2's documentation of `DescribeVolumes`, with a second volume.
    const VOLUMES: &str = r#"<?xml version="1.0" encoding="UTF-8"?>
<DescribeVolumesResponse xmlns="http://ec2.amazonaws.com/doc/2016-11-15/">
   <requestId>59dbff89-35bd-4eac-99ed-be587EXAMPLE</requestId>
   <volumeSet>
      <item>
         <volumeId>vol-1234567890abcdef0</volumeId>
         <size>80</size>
         <snapshotId/>
         <availabilityZone>us-east-1a</availabilityZone>
         <status>in-use</status>
         <createTime>YYYY-MM-DDTHH:MM:SS.SSSZ</createTime>
         <attachmentSet>
            <item>
               <volumeId>vol-1234567890abcdef0</volumeId>
               <instanceId>i-1234567890abcdef0</instanceId>
               <device>/dev/sdh</device>
               <status>attached</status>
               <attachTime>YYYY-MM-DDTHH:MM:SS.SSSZ</attachTime>
               <deleteOnTermination>false</deleteOnTermination>
            </item>
         </attachmentSet>
         <tagSet><item><key>millgrid:slot</key><value>lab/c1 &amp; co</value></item></tagSet>
         <volumeType>standard</volumeType>
         <encrypted>true</encrypted>
      </item>
      <item><volumeId>vol-2</volumeId><status>error</status><attachmentSet/></item>
   </volumeSet>
</DescribeVolumesResponse>"#;

    #[test]
    fn volumes_are_read() {
        let found = volumes(VOLUMES.as_bytes()).unwrap();
        let attachment = Attachment {
            instance: "i-1234567890abcdef0".to_owned(),
            device: "/dev/sdh".to_owned(),
            settled: true,
            ends_with_it: false,
        };
        let first = Volume {
            id: "vol-1234567890abcdef0".to_owned(),
            state: VolumeState::InUse,
            attachment: Some(attachment),
            tags: [("millgrid:slot".to_owned(), "lab/c1 & co".to_owned())].into(),
        };
        let second = Volume { id: "vol-2".to_owned(), state: VolumeState::Gone, ..Volume::default() };
        assert_eq!(found, [first, second]);
        for odd in ["", "<", "{}", "<a><volumeSet><item><status>new</status></item></volumeSet></a>"] {
            volumes(odd.as_bytes()).unwrap_err();
        }
    }

    #[test]
    fn a_refusal_has_a_code_and_a_message() {
        let body = "<?xml version=\"1.0\"?><Response><Errors><Error><Code>VolumeInUse</Code><Message>vol-1 is already \
                    attached</Message></Error></Errors><RequestID>x</RequestID></Response>";
        let expected = ("VolumeInUse".to_owned(), "vol-1 is already attached".to_owned());
        assert_eq!(refusal(body.as_bytes()).unwrap(), expected);
        refusal(b"<html><body>Bad gateway</body></html>").unwrap_err();
    }
}
