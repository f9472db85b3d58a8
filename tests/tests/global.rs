//! Global storage, in a directory and on S3 servers.

mod bucket;
mod damage;
mod directory;
mod no_links;
mod recovery;
mod s3;
mod s3_deviations;
mod seaweed;
mod stops;
