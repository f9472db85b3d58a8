//! The stored bytes, without IO.
//!
//! - [`secrets`]: the key file; [`envelope`]: compresses and encrypts each object;
//! - [`head`]: the mutable object; [`step`]: the key of a base or a patch; [`preface`]: the start of its content;
//! - [`document`]: an object of any size outside of a history, such as a backup of a cluster's metadata;
//! - [`note`]: the key that describes a safety pin; `rules`: the copy of the head's pins and retention;
//! - [`flaw`]: the reasons to reject an object.

pub mod document;
pub mod envelope;
pub mod flaw;
pub mod head;
pub mod note;
pub mod preface;
pub(crate) mod rules;
pub mod secrets;
pub mod step;
