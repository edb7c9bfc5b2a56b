CREATE TABLE IF NOT EXISTS millgrid_jobs (
  grid                  text NOT NULL,         -- accounting_grid
  job                   bigint NOT NULL,
  name                  text NOT NULL,
  owner                 text NOT NULL,
  queue                 text NOT NULL,
  labels                jsonb NOT NULL,
  state                 text NOT NULL,         -- succeeded, failed, cancelled or skipped
  cause                 text,                  -- such as exit_code or time_limit
  exit_code             integer,
  signal                integer,
  create_time           timestamptz NOT NULL,  -- the submit
  start_time            timestamptz,           -- null if nothing ran
  end_time              timestamptz,
  cost                  numeric,               -- as in `ls --cost`; null without a price
  currency              text,
  nodes                 integer,               -- null unless it is a multi-node job
  tasks                 bigint NOT NULL,
  succeeded_tasks       bigint NOT NULL,
  failed_tasks          bigint NOT NULL,
  cancelled_tasks       bigint NOT NULL,
  skipped_tasks         bigint NOT NULL,
  reused_tasks          bigint NOT NULL,
  evictions             bigint NOT NULL,       -- preempted attempts
  -- The job's latest request, for each task or node:
  cpus                  numeric NOT NULL,
  memory_mib            bigint NOT NULL,
  gpus                  bigint NOT NULL,
  scratch_gib           bigint NOT NULL,
  time_limit_seconds    numeric,
  -- Over all attempts that started, including failed, lost and preempted ones:
  attempts              bigint NOT NULL,
  seconds               numeric NOT NULL,      -- run time
  cpu_seconds           numeric NOT NULL,      -- CPU time used, like Slurm's TotalCPU
  requested_cpu_seconds numeric NOT NULL,      -- run time x CPUs, like Slurm's CPUTime
  requested_gpu_seconds numeric NOT NULL,      -- run time x GPUs
  max_memory_mib        bigint NOT NULL,
  lost_usage            jsonb,                 -- the part of these sums that the grid lost in a restore
  -- The row's version, so that a late write can't replace a newer one:
  cluster_id            text NOT NULL,
  log_index             bigint NOT NULL,
  PRIMARY KEY (grid, job, create_time)
);
CREATE INDEX IF NOT EXISTS millgrid_jobs_end_time ON millgrid_jobs (end_time);
