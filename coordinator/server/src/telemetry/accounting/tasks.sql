CREATE TABLE IF NOT EXISTS millgrid_tasks (
  grid                  text NOT NULL,
  job                   bigint NOT NULL,
  index                 bigint NOT NULL,       -- the array index or the node's rank, else 0
  -- The job's values:
  name                  text NOT NULL,
  owner                 text NOT NULL,
  queue                 text NOT NULL,
  labels                jsonb NOT NULL,
  create_time           timestamptz NOT NULL,
  -- The request and the outcome of the task's last attempt:
  cpus                  numeric NOT NULL,
  memory_mib            bigint NOT NULL,
  gpus                  bigint NOT NULL,
  scratch_gib           bigint NOT NULL,
  time_limit_seconds    numeric,
  state                 text NOT NULL,
  cause                 text,
  exit_code             integer,
  signal                integer,
  worker                text,
  start_time            timestamptz,
  end_time              timestamptz,
  -- Over all attempts of the task:
  attempts              bigint NOT NULL,
  seconds               numeric NOT NULL,
  cpu_seconds           numeric NOT NULL,
  requested_cpu_seconds numeric NOT NULL,
  requested_gpu_seconds numeric NOT NULL,
  max_memory_mib        bigint NOT NULL,
  lost_usage            jsonb,                 -- the part of these sums that the grid lost in a restore
  -- The row's version:
  cluster_id            text NOT NULL,
  log_index             bigint NOT NULL,
  PRIMARY KEY (grid, job, create_time, index)
);
