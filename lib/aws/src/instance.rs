//! Detection of EC2 instances.

use std::fs;

/// Whether this machine is a Nitro or Xen instance. It sends no request.
pub fn is_ec2() -> bool {
    let marks = [
        ("/sys/class/dmi/id/sys_vendor", "Amazon EC2"),
        ("/sys/hypervisor/uuid", "ec2"),
    ];
    marks
        .iter()
        .any(|(file, mark)| fs::read_to_string(file).is_ok_and(|text| text.starts_with(mark)))
}
