/**
 * Messages of the Node Resource Interface, by which a container runtime asks its plugins while pods
 * start and end. Its API is not declared stable; unknown fields are ignored on both sides.
 * Source: containerd/nri pkg/api/api.proto, 0.8 to 0.12; google.rpc.Status; ttrpc request.proto.
 */
import { encodeMessage, Message } from './protobuf.js';
import type { Sandbox } from './sandbox.js';

const RUNTIME_SERVICE = 'nri.pkg.api.v1alpha1.Runtime';
const HOST_NETWORK_TYPE = 'network';
/**
 * `keep_connected`: a runtime with NRI 0.12.4 or later doesn't throw out a plugin that was late.
 */
const FAILURE_POLICY = encodeMessage([2, true]);

/** By the number in `StateChange`; its bit in the mask is one less. */
export const PodEvent = { run: 1, stop: 2, remove: 3, create: 4 } as const;
const EVENT_MASK = Object.values(PodEvent).reduce((mask, event) => mask | (1 << (event - 1)), 0);

/** Codes of gRPC. */
export const RpcCode = { invalidArgument: 3, failedPrecondition: 9, unimplemented: 12 } as const;

export interface RpcCall {
  readonly method: string;
  readonly payload: Uint8Array;
}

/** @returns null if the other side has refused, else the payload. */
export function decodeReply(data: Uint8Array): {
  readonly refusal: string | null;
  readonly payload: Uint8Array;
} {
  const reply = new Message(data);
  const status = reply.message(1);
  const code = status.number(1);
  const refusal = code === 0 ? null : status.text(2) || `code ${code}`;
  return { refusal, payload: reply.bytes(2) };
}

export function decodeCall(data: Uint8Array): RpcCall {
  const request = new Message(data);
  return { method: request.text(2), payload: request.bytes(3) };
}

export const encodeReply = (payload: Uint8Array): Uint8Array => encodeMessage([2, payload]);

export const encodeRefusal = (code: number, text: string): Uint8Array =>
  encodeMessage([1, encodeMessage([1, code], [2, text])]);

/** @param name letters, digits and `-_.+`. @param index two digits; lower ones are called first. */
export function encodeRegistration(name: string, index: string): Uint8Array {
  const payload = encodeMessage([1, name], [2, index]);
  return encodeMessage([1, RUNTIME_SERVICE], [2, 'RegisterPlugin'], [3, payload]);
}

/** What the runtime says of itself. @returns its limit for an answer; 0: not told. */
export function decodeConfigure(payload: Uint8Array) {
  const request = new Message(payload);
  return { runtime: `${request.text(2)} ${request.text(3)}`.trim(), limitMs: request.number(5) };
}

export const encodeConfigured = (): Uint8Array =>
  encodeMessage([2, EVENT_MASK], [3, FAILURE_POLICY]);

/** A part of the list of all pods. */
export function decodeSynchronize(payload: Uint8Array) {
  const request = new Message(payload);
  return { pods: request.messages(1).map(sandboxOf), isMore: request.number(3) !== 0 };
}

/** Without `more` the runtime would take the plugin for one that can't read lists in parts. */
export const encodeSynchronized = (isMore: boolean): Uint8Array => encodeMessage([2, isMore]);

/** @returns the pod that a call is about. @param field of the call's message. */
export const decodePod = (payload: Uint8Array, field: number): Sandbox =>
  sandboxOf(new Message(payload).message(field));

function sandboxOf(pod: Message): Sandbox {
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
