mod files;
mod payloads;
