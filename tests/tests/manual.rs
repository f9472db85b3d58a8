//! The documents and examples work as they are written.

mod commands;
mod demo;
mod examples;
mod operations;
mod readme;
mod recipe;
mod reference;
