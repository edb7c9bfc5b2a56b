/** The gRPC status codes that the dashboard tells apart. */
export const Code = {
  unknown: 2,
  deadlineExceeded: 4,
  notFound: 5,
  permissionDenied: 7,
  resourceExhausted: 8,
  unimplemented: 12,
  unavailable: 14,
  unauthenticated: 16,
} as const;

/** A failed call. */
export class GridError extends Error {
  constructor(
    readonly code: number,
    message: string,
    readonly hint = "",
  ) {
    super(message);
  }

  static from(error: unknown): GridError {
    if (error instanceof GridError) return error;
    return new GridError(Code.unknown, error instanceof Error ? error.message : String(error));
  }

  /** Whether the same call may succeed in a moment. */
  get transient(): boolean {
    return [Code.unavailable, Code.deadlineExceeded, Code.resourceExhausted].some((code) => code === this.code);
  }
}
