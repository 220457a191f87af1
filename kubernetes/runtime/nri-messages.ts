/**
 * Encodes and decodes messages of the Node Resource Interface (NRI), through which a container
 * runtime notifies plugins of pod life-cycle events. The API is not yet stable, so both sides
 * ignore unknown fields.
 * Source: containerd/nri pkg/api/api.proto, 0.8 to 0.12; google.rpc.Status; ttrpc request.proto.
 */
import { encodeProtobuf, ProtobufMessage } from './protobuf.js';
import type { Sandbox } from './sandbox.js';

const RUNTIME_SERVICE = 'nri.pkg.api.v1alpha1.Runtime';
const HOST_NETWORK_TYPE = 'network';
/**
 * The encoded failure policy that this plugin sends to the container runtime. It sets the
 * `keep_connected` flag, which tells the runtime not to disconnect the plugin when a request times
 * out. The flag requires NRI 0.12.4 or later.
 */
const FAILURE_POLICY = encodeProtobuf([2, true]);

/**
 * The numeric IDs of the NRI events that this plugin subscribes to. In the subscription bitmask,
 * the event with ID n is represented by bit n - 1.
 */
export const PodEvent = { run: 1, stop: 2, remove: 3, create: 4 } as const;
const EVENT_MASK = Object.values(PodEvent).reduce((mask, event) => mask | (1 << (event - 1)), 0);

/** gRPC status codes. */
export const RpcCode = { invalidArgument: 3, failedPrecondition: 9, unimplemented: 12 } as const;

export interface RpcCall {
  readonly method: string;
  readonly payload: Uint8Array;
}

/**
 * Decodes a ttrpc response. In the result, `refusal` is the error message if the call failed, or
 * null if it succeeded.
 */
export function decodeRpcResponse(data: Uint8Array): {
  readonly refusal: string | null;
  readonly payload: Uint8Array;
} {
  const reply = new ProtobufMessage(data);
  const status = reply.message(1);
  const code = status.number(1);
  const refusal = code === 0 ? null : status.text(2) || `code ${code}`;
  return { refusal, payload: reply.bytes(2) };
}

export function decodeRpcRequest(data: Uint8Array): RpcCall {
  const request = new ProtobufMessage(data);
  return { method: request.text(2), payload: request.bytes(3) };
}

export const encodeRpcResponse = (payload: Uint8Array): Uint8Array => encodeProtobuf([2, payload]);

export const encodeRpcError = (code: number, text: string): Uint8Array =>
  encodeProtobuf([1, encodeProtobuf([1, code], [2, text])]);

/**
 * Encodes a RegisterPlugin request.
 * @param name The plugin name, consisting of letters, digits and `-_.+`.
 * @param index Two digits. Plugins with lower indexes are called first.
 */
export function encodeNriPluginRegistration(name: string, index: string): Uint8Array {
  const payload = encodeProtobuf([1, name], [2, index]);
  return encodeProtobuf([1, RUNTIME_SERVICE], [2, 'RegisterPlugin'], [3, payload]);
}

/**
 * Decodes an NRI Configure request. In the result, `runtime` is the container runtime's name and
 * version. `limitMs` is the time that the runtime allows for each response, or 0 if it did not
 * specify one.
 */
export function decodeConfigureRequest(payload: Uint8Array) {
  const request = new ProtobufMessage(payload);
  return { runtime: `${request.text(2)} ${request.text(3)}`.trim(), limitMs: request.number(5) };
}

export const encodeConfigureResponse = (): Uint8Array =>
  encodeProtobuf([2, EVENT_MASK], [3, FAILURE_POLICY]);

/** Decodes a Synchronize request, which carries one chunk of the pod list. */
export function decodeSynchronizeRequest(payload: Uint8Array) {
  const request = new ProtobufMessage(payload);
  return { pods: request.messages(1).map(decodeSandbox), isMore: request.number(3) !== 0 };
}

/**
 * Encodes the response to an NRI Synchronize request. `isMore` must equal the request's `more`
 * flag. Otherwise, the runtime assumes that this plugin cannot receive the pod list in several
 * parts.
 */
export const encodeSynchronizeResponse = (isMore: boolean): Uint8Array =>
  encodeProtobuf([2, isMore]);

/**
 * Decodes a pod sandbox from an NRI request. `field` is the number of the protobuf field that
 * contains the sandbox.
 */
export const decodeNriPodSandbox = (payload: Uint8Array, field: number): Sandbox =>
  decodeSandbox(new ProtobufMessage(payload).message(field));

function decodeSandbox(pod: ProtobufMessage): Sandbox {
  const namespaces = pod.message(8).messages(5);
  const network = namespaces.find((one) => one.text(1) === HOST_NETWORK_TYPE);
  return {
    id: pod.text(1),
    name: pod.text(2),
    uid: pod.text(3),
    namespace: pod.text(4),
    annotations: pod.map(6),
    netns: network?.text(2) || null,
  };
}
