mod conformance;
mod crash;
mod inline;
mod support;
mod writing;
