/** The top-level pages. `g` followed by the key goes there. */
export const SECTIONS = [
  { path: "jobs", title: "Jobs", key: "j" },
  { path: "queues", title: "Queues", key: "q" },
  { path: "pools", title: "Pools", key: "p" },
  { path: "workers", title: "Workers", key: "w" },
  { path: "schedules", title: "Schedules", key: "s" },
  { path: "cluster", title: "Cluster", key: "c" },
];
