//! Checks the keys of webhooks.

use millgrid_http::download::{Downloader, Origin, Proxy};

use super::{InvalidConfigError, keys::Keys};

/// The client that calls webhooks. No error quotes a value, which may be a webhook's secret URL or contain a password.
pub fn check(keys: &Keys) -> Result<Downloader, InvalidConfigError> {
    let server = |(position, text): (usize, &String)| {
        Origin::parse(text).ok_or_else(|| InvalidConfigError::Value {
            field: "webhook_servers",
            problem: format!("item {} is not a server's URL", position + 1),
            hint: "write `https://HOST[:PORT]` or `http://HOST[:PORT]`",
        })
    };
    let proxy = |text: &str| {
        Proxy::parse(text).ok_or_else(|| InvalidConfigError::Value {
            field: "webhook_proxy",
            problem: "it is not a proxy's URL".to_owned(),
            hint: "write `http://[USER:PASSWORD@]HOST:PORT`",
        })
    };
    let servers = keys
        .webhook_servers
        .iter()
        .flatten()
        .filter(|text| !text.is_empty());
    let servers = servers
        .enumerate()
        .map(server)
        .collect::<Result<Vec<_>, _>>()?;
    let proxy = keys
        .webhook_proxy
        .as_deref()
        .filter(|text| !text.is_empty())
        .map(proxy)
        .transpose()?;
    Ok(Downloader::new(servers, proxy))
}
