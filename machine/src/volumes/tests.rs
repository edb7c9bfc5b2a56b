#![allow(clippy::unwrap_used)]

use super::*;
use crate::fake::{Aws, FakeVolume, ME, ZONE};

const TIMING: WaitTiming = WaitTiming {
    limit: Duration::from_secs(10),
    pause: Duration::from_millis(1),
};

fn of_slot() -> Purpose {
    Purpose {
        tag: SLOT,
        value: "lab/c1".to_owned(),
        ends_with_machine: false,
    }
}

async fn find(aws: &Aws, purpose: &Purpose, patience: WaitTiming) -> Result<String, VolumeError> {
    let ec2 = Ec2::at(&aws.url).await;
    let new = NewVolume {
        zone: ZONE.to_owned(),
        size_gib: 1,
        token: "boot".to_owned(),
        ..NewVolume::default()
    };
    settle(&ec2, ME, purpose, &new, patience).await
}

#[tokio::test]
async fn a_machine_that_dies_anywhere_leaves_what_the_next_start_finds() {
    let mut deaths = 0;
    loop {
        let aws = Aws::start();
        aws.state().calls_left = Some(deaths);
        let died = find(&aws, &of_slot(), TIMING).await.is_err();
        aws.state().calls_left = None;
        assert_eq!(
            find(&aws, &of_slot(), TIMING).await.unwrap(),
            "vol-1",
            "after {deaths} calls"
        );
        let state = aws.state();
        let [volume] = state.volumes.as_slice() else {
            panic!("{:?}", state.volumes)
        };
        assert!(volume.tags.contains_key(USED));
        assert!(volume.attachment.as_ref().unwrap().0 == ME);
        if !died {
            break;
        }
        deaths += 1;
    }
    assert!(deaths > 8, "{deaths}");
}

#[tokio::test]
async fn a_former_machine_is_waited_for_and_never_robbed() {
    let aws = Aws::start();
    aws.state()
        .volumes
        .push(FakeVolume::new("vol-9", &[(SLOT, "lab/c1"), (USED, "true")]).of("i-old"));
    aws.state()
        .instances
        .insert("i-old".to_owned(), "running".to_owned());
    let short = WaitTiming {
        limit: Duration::from_millis(50),
        ..TIMING
    };
    let problem = find(&aws, &of_slot(), short).await.unwrap_err().to_string();
    assert!(
        problem.contains("vol-9 belongs to i-old, which is running"),
        "{problem}"
    );
    assert_eq!(aws.state().calls, [""; 0]);
    aws.state()
        .instances
        .insert("i-old".to_owned(), "stopped".to_owned());
    assert_eq!(find(&aws, &of_slot(), TIMING).await.unwrap(), "vol-9");
    assert_eq!(aws.state().calls, ["DetachVolume", "AttachVolume"]);
}

#[tokio::test]
async fn a_volume_is_taken_once_the_former_machine_has_terminated() {
    let aws = Aws::start();
    let mut volume = FakeVolume::new("vol-9", &[(SLOT, "lab/c1"), (USED, "true")]).of("i-old");
    volume.attachment.as_mut().unwrap().2 = "detaching".to_owned();
    aws.state().volumes.push(volume);
    aws.state()
        .instances
        .insert("i-old".to_owned(), "shutting-down".to_owned());
    // More than the SDK retries by itself.
    aws.state().throttled = 3;
    assert_eq!(
        find(
            &aws,
            &of_slot(),
            WaitTiming {
                limit: Duration::from_secs(60),
                ..TIMING
            }
        )
        .await
        .unwrap(),
        "vol-9"
    );
    assert_eq!(aws.state().calls, ["AttachVolume"]);
}

#[tokio::test]
async fn a_workers_own_volume_is_deleted_with_it() {
    let aws = Aws::start();
    let purpose = Purpose {
        tag: SCRATCH,
        value: ME.to_owned(),
        ends_with_machine: true,
    };
    find(&aws, &purpose, TIMING).await.unwrap();
    assert!(aws.state().volumes[0].attachment.as_ref().unwrap().3);
}

#[tokio::test]
async fn a_refusal_names_the_permission() {
    let aws = Aws::start();
    aws.state().calls_left = Some(0);
    let problem = find(&aws, &of_slot(), TIMING)
        .await
        .unwrap_err()
        .to_string();
    assert!(
        problem.contains("allow ec2:DescribeVolumes to the machine's role"),
        "{problem}"
    );
}

#[tokio::test]
async fn only_scratch_volumes_of_machines_that_are_gone_are_deleted() {
    let aws = Aws::start();
    for state in ["terminated", "running", "stopped"] {
        let instance = format!("i-{state}");
        aws.state()
            .volumes
            .push(FakeVolume::new(state, &[(SCRATCH, &instance)]));
        aws.state().instances.insert(instance, state.to_owned());
    }
    aws.state().volumes.extend([
        FakeVolume::new("forgotten", &[(SCRATCH, "i-0")]),
        FakeVolume::new("attached", &[(SCRATCH, "i-0")]).of("i-running"),
        FakeVolume::new("slot", &[(SCRATCH, "i-0"), (SLOT, "lab/c1")]),
        FakeVolume::new("foreign", &[]),
    ]);
    orphans::sweep(&Ec2::at(&aws.url).await, ZONE)
        .await
        .unwrap();
    let left: Vec<String> = aws
        .state()
        .volumes
        .iter()
        .map(|volume| volume.id.clone())
        .collect();
    assert_eq!(left, ["running", "stopped", "attached", "slot", "foreign"]);
}
