//! Requests of the AWS SDK whose futures are compiled in this crate, once and without optimisation, like the SDK itself.

use aws_sdk_s3::{
    config::http::HttpResponse,
    error::SdkError,
    operation::{
        abort_multipart_upload, complete_multipart_upload, create_multipart_upload, delete_object, get_object,
        head_object, list_multipart_uploads, list_objects_v2, put_object, upload_part, upload_part_copy,
    },
};

use crate::client::Boxed;

type Answer<R> = Result<<R as S3Request>::Output, SdkError<<R as S3Request>::Error, HttpResponse>>;

/// A request to S3 that is ready to be sent.
pub trait S3Request {
    /// The answer on success.
    type Output;
    /// The error that S3 may answer with.
    type Error;

    /// The SDK's `send`, as a boxed future.
    fn send_boxed(self) -> Boxed<Answer<Self>>;
}

macro_rules! requests {
    ($($module:ident: $request:ident, $output:ident, $error:ident;)*) => {$(
        impl S3Request for $module::builders::$request {
            type Output = $module::$output;
            type Error = $module::$error;

            fn send_boxed(self) -> Boxed<Answer<Self>> {
                Box::pin(self.send())
            }
        }
    )*};
}

requests! {
    abort_multipart_upload: AbortMultipartUploadFluentBuilder, AbortMultipartUploadOutput, AbortMultipartUploadError;
    complete_multipart_upload:
        CompleteMultipartUploadFluentBuilder, CompleteMultipartUploadOutput, CompleteMultipartUploadError;
    create_multipart_upload:
        CreateMultipartUploadFluentBuilder, CreateMultipartUploadOutput, CreateMultipartUploadError;
    delete_object: DeleteObjectFluentBuilder, DeleteObjectOutput, DeleteObjectError;
    get_object: GetObjectFluentBuilder, GetObjectOutput, GetObjectError;
    head_object: HeadObjectFluentBuilder, HeadObjectOutput, HeadObjectError;
    list_multipart_uploads: ListMultipartUploadsFluentBuilder, ListMultipartUploadsOutput, ListMultipartUploadsError;
    list_objects_v2: ListObjectsV2FluentBuilder, ListObjectsV2Output, ListObjectsV2Error;
    put_object: PutObjectFluentBuilder, PutObjectOutput, PutObjectError;
    upload_part: UploadPartFluentBuilder, UploadPartOutput, UploadPartError;
    upload_part_copy: UploadPartCopyFluentBuilder, UploadPartCopyOutput, UploadPartCopyError;
}
