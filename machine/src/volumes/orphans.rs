//! Deletes scratch volumes whose instance ended between creating them and setting `DeleteOnTermination`.

use std::time::Duration;

use super::{SCRATCH, SLOT};
use crate::{aws::AwsError, ec2::Ec2};

/// The most volumes that one machine checks; the next machine takes the rest.
const MAX_CHECKED_VOLUMES: usize = 100;
/// The longest that a boot is held up.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Deletes the orphans of a zone. A failure is only logged, since this machine works without.
pub async fn delete_orphans(ec2: &Ec2, zone: &str) {
    match tokio::time::timeout(CLEANUP_TIMEOUT, sweep(ec2, zone)).await {
        Ok(Ok(())) => {}
        Ok(Err(failure)) => tracing::warn!("orphaned scratch volumes may be left: {failure}"),
        Err(_) => tracing::warn!("orphaned scratch volumes may be left: EC2 timed out"),
    }
}

pub(super) async fn sweep(ec2: &Ec2, zone: &str) -> Result<(), AwsError> {
    let volumes = ec2.unattached_volumes(zone, SCRATCH).await?;
    let scratch = volumes
        .iter()
        .filter(|volume| !volume.tags.contains_key(SLOT));
    let made = scratch.filter_map(|volume| Some((&*volume.id, &**volume.tags.get(SCRATCH)?)));
    let (ids, makers): (Vec<&str>, Vec<&str>) = made
        .filter(|(_, maker)| maker.starts_with("i-"))
        .take(MAX_CHECKED_VOLUMES)
        .unzip();
    if ids.is_empty() {
        return Ok(());
    }
    let instances = ec2.instances(&makers).await?;
    for (id, maker) in ids.into_iter().zip(makers) {
        // EC2 forgets an instance about an hour after its end.
        if instances
            .get(maker)
            .is_none_or(|instance| instance.state == "terminated")
        {
            ec2.delete_volume(id).await?;
            tracing::info!("deleted {id}, the scratch volume of {maker}, which is gone");
        }
    }
    Ok(())
}
