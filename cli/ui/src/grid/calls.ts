// Typed gRPC calls over the socket.

import {
  create,
  type DescMessage,
  type DescMethodServerStreaming,
  type DescMethodUnary,
  fromBinary,
  type MessageInitShape,
  type MessageShape,
  toBinary,
} from "@bufbuild/protobuf";
import { Code, GridError } from "./errors";
import { open } from "./socket";

/** Passes each message of the answer to `receive`. Resolves at the end, and rejects on an error or an abort. */
export function stream<I extends DescMessage, O extends DescMessage>(
  method: DescMethodServerStreaming<I, O> | DescMethodUnary<I, O>,
  request: MessageInitShape<I>,
  receive: (message: MessageShape<O>) => void,
  signal?: AbortSignal,
): Promise<void> {
  return new Promise((resolve, reject) => {
    signal?.throwIfAborted();
    const abort = () => {
      cancel();
      reject(new DOMException("the call was cancelled", "AbortError"));
    };
    const cancel = open(`/${method.parent.typeName}/${method.name}`, encode(method.input, request), {
      message: (payload) => receive(fromBinary(method.output, payload)),
      end(error) {
        signal?.removeEventListener("abort", abort);
        if (error) reject(error);
        else resolve();
      },
    });
    signal?.addEventListener("abort", abort, { once: true });
  });
}

export async function call<I extends DescMessage, O extends DescMessage>(
  method: DescMethodUnary<I, O>,
  request: MessageInitShape<I>,
  signal?: AbortSignal,
): Promise<MessageShape<O>> {
  const answers: MessageShape<O>[] = [];
  await stream(method, request, (message) => answers.push(message), signal);
  if (!answers[0]) throw new GridError(Code.unknown, `${method.name} ended without an answer`);
  return answers[0];
}

export function encode<I extends DescMessage>(schema: I, message: MessageInitShape<I>): Uint8Array {
  return toBinary(schema, create(schema, message));
}
