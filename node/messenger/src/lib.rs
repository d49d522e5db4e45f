//! The proxy's transport of onion messages.
