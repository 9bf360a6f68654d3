"""All that depends on the inner structure of Cloudburst and of Anna's client."""
