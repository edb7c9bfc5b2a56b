//! `millgrid cp`

use std::path::{Path, PathBuf};

use cli_base::{
    connection::{
        context::Context,
        s3::{Location, Store},
    },
    failure::Failure,
    local::destination,
};

/// Arguments of cp.
#[derive(Debug, Clone, clap::Args)]
#[command(before_help = "Examples:
  millgrid cp reads.fq s3://lab/in/
  millgrid cp s3://lab/out/42/result.bam .
  millgrid cp s3://lab/out/42/ results/     # everything below a prefix
  millgrid cp -r inputs/ s3://lab/in/")]
pub struct Args {
    /// A file, a directory (with -r), s3://bucket/key or s3://bucket/prefix/
    #[arg(value_name = "FROM")]
    from: String,
    /// The destination; a directory or a trailing `/` keeps the source's name
    #[arg(value_name = "TO")]
    to: String,
    /// Copy directories and prefixes recursively
    #[arg(short, long)]
    recursive: bool,
    /// Accept the charges of a requester-pays bucket: your AWS account pays for the requests and the transfer
    #[arg(long)]
    requester_pays: bool,
}

/// Copies between this machine and S3.
pub async fn run(args: Args, context: &Context) -> Result<(), Failure> {
    match (Location::parse(&args.from)?, Location::parse(&args.to)?) {
        (None, Some(to)) => upload(Path::new(&args.from), to, &args, context).await,
        (Some(from), None) => download(from, Path::new(&args.to), &args, context).await,
        (Some(_), Some(_)) => Err(Failure::usage("", "both sides are on S3")
            .hint("one side must be a local file or directory")),
        (None, None) => {
            Err(Failure::usage("", "neither side is on S3")
                .hint("one side must be `s3://bucket/key`"))
        }
    }
}

async fn store(at: &Location, args: &Args, context: &Context) -> Store {
    context
        .s3()
        .await
        .paying_for(args.requester_pays.then(|| at.bucket.clone()))
}

async fn upload(from: &Path, to: Location, args: &Args, context: &Context) -> Result<(), Failure> {
    let metadata = std::fs::metadata(from).map_err(|error| Failure::file("read", from, &error))?;
    let store = store(&to, args, context).await;
    if !metadata.is_dir() {
        let name = from
            .file_name()
            .map(|name| name.to_string_lossy().into_owned())
            .unwrap_or_default();
        let to = if to.is_prefix() { to.join(&name) } else { to };
        store.put(from, &to).await?;
        context.note(&format!("{} -> {to}", from.display()));
        return Ok(());
    }
    if !args.recursive {
        return Err(
            Failure::usage("", format!("`{}` is a directory", from.display()))
                .hint("pass `-r` to copy it recursively"),
        );
    }
    let mut files = Vec::new();
    list(from, &mut files, context)?;
    for file in &files {
        let below = file.strip_prefix(from).unwrap_or(file);
        let to = to.join(&below.to_string_lossy());
        store.put(file, &to).await?;
    }
    context.note(&format!("{} files -> {to}", files.len()));
    Ok(())
}

async fn download(
    mut from: Location,
    to: &Path,
    args: &Args,
    context: &Context,
) -> Result<(), Failure> {
    let store = store(&from, args, context).await;
    if !from.is_prefix() && !args.recursive {
        return download_object(&store, &from, to, context).await;
    }

    if !from.is_prefix() {
        from.key.push('/');
    }
    download_prefix(&store, &from, to, context).await
}

async fn download_object(
    store: &Store,
    from: &Location,
    to: &Path,
    context: &Context,
) -> Result<(), Failure> {
    let name = from.key.rsplit('/').next().unwrap_or_default();
    let is_directory = to.is_dir() || to.as_os_str().to_string_lossy().ends_with('/');
    let file = if is_directory {
        to.join(name)
    } else {
        to.to_owned()
    };

    store.get(from, &file).await?;
    context.note(&format!("{from} -> {}", file.display()));
    Ok(())
}

async fn download_prefix(
    store: &Store,
    from: &Location,
    to: &Path,
    context: &Context,
) -> Result<(), Failure> {
    let objects = store.list(from).await?;
    if objects.is_empty() {
        let hint = "check the prefix; to copy a single object, omit the trailing `/`";
        return Err(Failure::not_found(format!("there are no objects under {from}")).hint(hint));
    }

    for object in &objects {
        let below = object.key.strip_prefix(&from.key).unwrap_or(&object.key);
        let is_directory_marker = below.is_empty() || below.ends_with('/');
        if !is_directory_marker {
            store.get(object, &destination::below(to, below)?).await?;
        }
    }

    context.note(&format!("{} objects -> {}", objects.len(), to.display()));
    Ok(())
}

/// All files below a folder, in order and without the leftovers of fetches; links are followed as the system does.
fn list(folder: &Path, files: &mut Vec<PathBuf>, context: &Context) -> Result<(), Failure> {
    let paths: std::io::Result<Vec<PathBuf>> = std::fs::read_dir(folder).and_then(|entries| {
        entries
            .map(|entry| entry.map(|entry| entry.path()))
            .collect()
    });
    let mut paths = paths.map_err(|error| Failure::file("read", folder, &error))?;
    paths.sort();
    for path in paths {
        if path.file_name().is_some_and(destination::is_fetch_leftover) {
            context.note(&format!(
                "left out `{}`, which a fetch keeps for itself; to copy it, name it",
                path.display()
            ));
        } else if path.is_dir() {
            list(&path, files, context)?;
        } else {
            files.push(path);
        }
    }
    Ok(())
}
