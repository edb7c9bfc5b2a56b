//! Limits an entry of the worker's configuration to the jobs of one queue or owner.

/// The jobs to which an entry applies.
#[derive(Debug, Clone)]
pub enum Audience {
    Everybody,
    Queue(String),
    Owner(String),
}

/// The job on whose behalf an entry is used.
#[derive(Debug, Clone, Copy)]
pub struct Requester<'a> {
    pub owner: &'a str,
    /// Empty for the default queue.
    pub queue: &'a str,
}

impl Audience {
    /// Splits `ENTRY[=queue:NAME|=owner:NAME]`.
    pub fn split_off(text: &str) -> Result<(&str, Self), &'static str> {
        let Some((entry, audience)) = text.split_once('=') else {
            return Ok((text, Self::Everybody));
        };
        match audience.split_once(':') {
            Some(("queue", name)) if !name.is_empty() => Ok((entry, Self::Queue(name.to_owned()))),
            Some(("owner", name)) if !name.is_empty() => Ok((entry, Self::Owner(name.to_owned()))),
            _ => {
                Err("has an invalid ending; write `=queue:NAME` or `=owner:NAME`, or leave it out")
            }
        }
    }

    pub fn includes(&self, requester: Requester<'_>) -> bool {
        match self {
            Self::Everybody => true,
            Self::Queue(queue) => {
                queue
                    == if requester.queue.is_empty() {
                        "default"
                    } else {
                        requester.queue
                    }
            }
            Self::Owner(owner) => owner == requester.owner,
        }
    }
}
