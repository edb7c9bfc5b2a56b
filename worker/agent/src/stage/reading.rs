//! Objects that are read as a stream, past the cache: the files of an image layout.

use aws_sdk_s3::primitives::ByteStream;
use proto::folders::Use;

use super::{Stage, StageFailure, object::ObjectUrl};

impl Stage {
    /// Begins to read an object that a job has named. The caller retries, since the body can fail too.
    pub async fn read_object(&self, url: &str, grid_prefix: &str) -> Result<ByteStream, StageFailure> {
        let object = ObjectUrl::parse(url)?;
        object.check_free(grid_prefix)?;
        self.check_folder(Use::Read, &object)?;
        let request = self.client().await.get_object().bucket(object.bucket).key(object.key);
        let _turn = self.turn().await;
        let answer = request.send().await;
        answer.map(|output| output.body).map_err(|error| StageFailure::of_request(url, &error))
    }
}
