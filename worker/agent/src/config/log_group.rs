//! The setting `task_log_group`.

/// Checks the name of a log group by CloudWatch's rules. An empty name means none.
pub fn check(name: Option<String>) -> Result<Option<String>, String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-/#".contains(&byte);
    match name.filter(|name| !name.is_empty()) {
        Some(name) if name.len() > 512 || !name.bytes().all(is_allowed) => Err(format!(
            "`{name}` is not a valid log group name; write at most 512 letters, digits and `._-/#`"
        )),
        name => Ok(name),
    }
}
