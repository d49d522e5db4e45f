//! Tests of offers, requests, invoices and onion messages, with LDK as the other party.

#![cfg(test)]

mod fetching;
mod messages;
mod offers;
mod requests;
mod support;
mod vectors;
