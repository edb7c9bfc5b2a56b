//! The user who runs this program, as the operating system knows them.

/// The caller's local user name: tools ask for the jobs of that name.
pub fn name() -> String {
    let named = ["USER", "LOGNAME"]
        .into_iter()
        .find_map(|name| std::env::var(name).ok().filter(|name| !name.is_empty()));
    named.or_else(listed_name).unwrap_or_default()
}

/// The user's name from `/etc/passwd`: services and containers may lack `USER` and `LOGNAME`.
fn listed_name() -> Option<String> {
    let own = rustix::process::getuid().as_raw().to_string();
    let users = std::fs::read_to_string("/etc/passwd").ok()?;
    let mut fields = users
        .lines()
        .map(|line| line.split(':').collect::<Vec<_>>());
    fields
        .find(|fields| fields.get(2) == Some(&own.as_str()))
        .map(|fields| fields[0].to_owned())
}
