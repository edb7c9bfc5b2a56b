"""Downloads a job's files as `millgrid fetch` does. Those in the grid's place need no AWS credentials."""
