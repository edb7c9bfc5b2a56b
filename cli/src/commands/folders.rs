//! `millgrid folders`

use cli_base::{
    connection::context::Context,
    failure::Failure,
    view::{Column, Row, output},
};
use proto::v1::GetFoldersRequest;
use serde::Serialize;
use serde_json::json;

/// Arguments of folders.
#[derive(Debug, Clone, clap::Args)]
#[command(before_help = "Examples:
  millgrid folders
  millgrid folders --queue default")]
pub struct Args {
    /// Include this queue's prefixes; inside a task, its own queue's are always included
    #[arg(long, value_name = "QUEUE")]
    queue: Option<String>,
    /// Print AWS credentials for these prefixes, in the format of `credential_process` in ~/.aws/config
    #[arg(long)]
    credentials: bool,
}

/// Lists the caller's folders, or prints credentials for them.
pub async fn run(args: Args, context: &Context) -> Result<(), Failure> {
    let request = GetFoldersRequest {
        queue: args.queue.unwrap_or_default(),
        credentials: args.credentials,
    };
    let folders = context.grid()?.identities().folders(request).await?;
    if args.credentials {
        let given = folders.credentials.ok_or_else(|| {
            Failure::usage("credentials", "this grid doesn't issue AWS credentials").hint(
                "use your own, or ask an admin to set `data_role` in the coordinator configuration",
            )
        })?;
        let document = json!({
            "Version": 1,
            "AccessKeyId": given.access_key_id,
            "SecretAccessKey": given.secret_access_key,
            "SessionToken": given.session_token,
            "Expiration": given.expire_time.map(|time| time.to_string()),
        });
        return output::json_line(&document);
    }
    let write = folders.write.into_iter().map(|url| Folder {
        url,
        access: "write",
    });
    let read = folders.read.into_iter().map(|url| Folder {
        url,
        access: "read",
    });
    context
        .output
        .rows(&write.chain(read).collect::<Vec<_>>())?;
    if !folders.limited {
        context
            .note("this grid sets no limits: jobs can use any prefix that their worker can access");
    }
    Ok(())
}

#[derive(Serialize)]
struct Folder {
    url: String,
    access: &'static str,
}

impl Row for Folder {
    const TABLE: &'static [Column<Self>] = &[
        ("FOLDER", |folder| folder.url.clone()),
        ("ACCESS", |folder| folder.access.to_owned()),
    ];
    const CSV: &'static str = "url access";
}
