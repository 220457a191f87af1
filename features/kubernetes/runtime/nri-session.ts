/**
 * The plugin-side state machine for one Node Resource Interface (NRI) connection:
 *
 *   register ──▶ Configure (subscribe to events) ──▶ Synchronize (list pods in chunks) ──▶ events
 *
 * The runtime blocks all pod operations while it waits for a response, and disconnects a plugin
 * that is too slow. An error in response to RunPodSandbox can even prevent containerd from
 * restarting (containerd, issue 13609). The plugin therefore answers every call before its
 * deadline. It only returns errors for CreateContainer, which is safe because the kubelet retries
 * that call.
 * Source: containerd/nri pkg/adaptation/plugin.go.
 */
import { create, fromBinary, type MessageInitShape, toBinary } from '@bufbuild/protobuf';
import { errorText } from '../../../lib/core/errors.ts';
import type { Sandbox } from './cri-client.ts';
import {
  ConfigureRequestSchema,
  ConfigureResponseSchema,
  PodRequestSchema,
  type PodSandbox,
  RegisterPluginRequestSchema,
  StateChangeEventSchema,
  SynchronizeRequestSchema,
  SynchronizeResponseSchema,
} from './generated/nri_pb.ts';
import { RequestSchema, ResponseSchema } from './generated/ttrpc_pb.ts';
import { encodeTtrpc, type TtrpcMessage, TtrpcMessageType, TtrpcReader } from './ttrpc-framing.ts';

/**
 * An NRI connection multiplexes two streams. Stream 1 carries the container runtime's requests and
 * their responses. Stream 2 carries this plugin's requests and their responses.
 */
const FROM_RUNTIME = 1;
const FROM_PLUGIN = 2;
const REGISTRATION = 1;
/**
 * The NRI plugin index, which determines the order in which plugins are called. A high index makes
 * this plugin run after other plugins have made their changes.
 */
const INDEX = '90';
/** Timeout for registering the plugin. The container runtime uses the same value. */
const REGISTRATION_MS = 5_000;
/**
 * Timeout for receiving the pod list. The timeout is long because the runtime delays sending the
 * list while any pod is starting.
 */
const SYNCHRONIZATION_MS = 60_000;
/** The request timeout to assume if the runtime does not specify one. */
const DEFAULT_TIMEOUT_MS = 2_000;
/**
 * This plugin answers each request within this fraction of the container runtime's request timeout.
 * The remaining time is a safety margin for delivering the response on a busy node.
 */
const TIMEOUT_FRACTION = 0.7;
/**
 * Maximum number of requests from the container runtime that may be waiting for a response. Further
 * requests are answered immediately. The runtime normally sends only one request at a time.
 */
const MAX_OPEN_CALLS = 64;

const RUNTIME_SERVICE = 'nri.pkg.api.v1alpha1.Runtime';
/** gRPC status codes. */
const RpcCode = { failedPrecondition: 9, unimplemented: 12 } as const;

/** The IDs of the NRI events that this plugin subscribes to. */
const PodEvent = { run: 1, stop: 2, remove: 3, create: 4 } as const;
const EVENT_MASK = Object.values(PodEvent).reduce((mask, event) => mask | (1 << (event - 1)), 0);
const EVENTS_BY_METHOD = new Map([
  ['RunPodSandbox', PodEvent.run],
  ['StopPodSandbox', PodEvent.stop],
  ['RemovePodSandbox', PodEvent.remove],
  ['CreateContainer', PodEvent.create],
]);

export type NriAction =
  | { readonly type: 'write'; readonly bytes: Uint8Array }
  /**
   * Reports that the handshake is complete. This action is emitted once, before any pod event.
   * `runtime` is the container runtime's name and version.
   */
  | { readonly type: 'connected'; readonly runtime: string }
  /**
   * Reports that a pod is starting (`run`) or that one of its containers is being created
   * (`create`). The container runtime waits until the caller passes `call` to `NriSession.answer`.
   */
  | { readonly type: 'run' | 'create'; readonly pod: Sandbox; readonly call: number }
  | { readonly type: 'stop'; readonly pod: Sandbox }
  /** The session has ended, and the connection should be closed. */
  | { readonly type: 'closed'; readonly reason: string };

interface PendingCall {
  readonly isCreation: boolean;
  readonly deadlineMs: number;
}

export class NriSession {
  readonly #reader = new TtrpcReader([FROM_RUNTIME, FROM_PLUGIN]);
  readonly #actions: NriAction[] = [];
  /**
   * The container runtime's requests that have not been answered yet, keyed by call ID. Holds at
   * most MAX_OPEN_CALLS entries.
   */
  readonly #pendingCalls = new Map<number, PendingCall>();
  #runtimeName = '';
  #replyTimeoutMs = DEFAULT_TIMEOUT_MS * TIMEOUT_FRACTION;
  /** The deadline for the current handshake step, or null once the handshake is complete. */
  #handshakeDeadlineMs: number | null;
  #isClosed = false;

  /** Starts the session by registering the plugin under the given name. */
  constructor(name: string, nowMs: number) {
    this.#handshakeDeadlineMs = nowMs + REGISTRATION_MS;
    const plugin = create(RegisterPluginRequestSchema, { pluginName: name, pluginIdx: INDEX });
    const request = create(RequestSchema, {
      service: RUNTIME_SERVICE,
      method: 'RegisterPlugin',
      payload: toBinary(RegisterPluginRequestSchema, plugin),
    });
    const data = toBinary(RequestSchema, request);
    this.#send({
      streamId: FROM_PLUGIN,
      callId: REGISTRATION,
      type: TtrpcMessageType.request,
      data,
    });
  }

  pollAction(): NriAction | null {
    return this.#actions.shift() ?? null;
  }

  nextTimeoutMs(): number {
    if (this.#isClosed) return Infinity;
    const [first] = this.#pendingCalls.values();
    return this.#handshakeDeadlineMs ?? first?.deadlineMs ?? Infinity;
  }

  handleTimeout(nowMs: number): void {
    if (this.#handshakeDeadlineMs !== null && nowMs >= this.#handshakeDeadlineMs) {
      this.#close('timed out waiting for the container runtime to complete the NRI handshake');
    }
    for (const [call, { deadlineMs }] of this.#pendingCalls) {
      if (deadlineMs <= nowMs)
        this.answer(call, 'the pod is still waiting for its interface on the second network');
    }
  }

  handleBytes(bytes: Uint8Array, nowMs: number): void {
    if (this.#isClosed) return;
    try {
      for (const { streamId, callId, type, data } of this.#reader.read(bytes)) {
        if (streamId === FROM_PLUGIN && type === TtrpcMessageType.response) this.#handleReply(data);
        if (streamId === FROM_RUNTIME && type === TtrpcMessageType.request) {
          this.#handleCall(callId, data, nowMs);
        }
      }
    } catch (error) {
      this.#close(`invalid NRI message from the container runtime: ${errorText(error)}`);
    }
  }

  /**
   * Sends the response to a pod start (`run`) or container creation (`create`) request from the
   * container runtime. Does nothing if the request has already been answered because it timed out.
   * @param refusal An error message to make the request fail, or null for success. Only `create`
   *   requests can fail, so it is ignored for `run` requests.
   */
  answer(call: number, refusal: string | null): void {
    const open = this.#pendingCalls.get(call);
    if (open === undefined || this.#isClosed) return;
    this.#pendingCalls.delete(call);
    if (refusal !== null && open.isCreation)
      this.#replyError(call, RpcCode.failedPrecondition, refusal);
    else this.#replySuccess(call);
  }

  #handleReply(data: Uint8Array): void {
    const { status } = fromBinary(ResponseSchema, data);
    if (!status?.code) return;
    const refusal = status.message || `code ${status.code}`;
    this.#close(`the container runtime rejected the Weave Net NRI plugin: ${refusal}`);
  }

  #handleCall(call: number, data: Uint8Array, nowMs: number): void {
    const { method, payload } = fromBinary(RequestSchema, data);
    switch (method) {
      case 'Configure':
        this.#configure(call, payload, nowMs);
        return;
      case 'Synchronize':
        this.#synchronize(call, payload);
        return;
      case 'Shutdown':
        this.#replySuccess(call);
        this.#close('the container runtime is shutting down');
        return;
      case 'StateChange': {
        const { event, pod } = fromBinary(StateChangeEventSchema, payload);
        this.#handleEvent(call, event, toSandbox(pod), nowMs);
        return;
      }
      default: {
        const event = EVENTS_BY_METHOD.get(method);
        if (event !== undefined) {
          const { pod } = fromBinary(PodRequestSchema, payload);
          this.#handleEvent(call, event, toSandbox(pod), nowMs);
        } else this.#replyError(call, RpcCode.unimplemented, `no ${method.slice(0, 64)}`);
      }
    }
  }

  #configure(call: number, payload: Uint8Array, nowMs: number): void {
    const request = fromBinary(ConfigureRequestSchema, payload);
    this.#runtimeName = `${request.runtimeName} ${request.runtimeVersion}`.trim();
    this.#replyTimeoutMs =
      (Number(request.requestTimeoutMs) || DEFAULT_TIMEOUT_MS) * TIMEOUT_FRACTION;
    this.#handshakeDeadlineMs = nowMs + SYNCHRONIZATION_MS;
    const response = create(ConfigureResponseSchema, {
      events: EVENT_MASK,
      failurePolicy: { keepConnected: true },
    });
    this.#replySuccess(call, toBinary(ConfigureResponseSchema, response));
  }

  #synchronize(call: number, payload: Uint8Array): void {
    // The listed pods are ignored, because reconciliation finds those that need an interface.
    const { more } = fromBinary(SynchronizeRequestSchema, payload);
    const response = create(SynchronizeResponseSchema, { more });
    this.#replySuccess(call, toBinary(SynchronizeResponseSchema, response));
    if (more) return;
    this.#handshakeDeadlineMs = null;
    this.#actions.push({ type: 'connected', runtime: this.#runtimeName });
  }

  #handleEvent(call: number, event: number, pod: Sandbox, nowMs: number): void {
    const isAwaited = event === PodEvent.run || event === PodEvent.create;
    const isCreation = event === PodEvent.create;
    this.#pendingCalls.set(call, { isCreation, deadlineMs: nowMs + this.#replyTimeoutMs });
    if (!isAwaited || this.#pendingCalls.size > MAX_OPEN_CALLS) this.answer(call, null);
    if (isAwaited) this.#actions.push({ type: isCreation ? 'create' : 'run', pod, call });
    else if (event === PodEvent.stop) this.#actions.push({ type: 'stop', pod });
  }

  #replySuccess(call: number, payload: Uint8Array = new Uint8Array()): void {
    this.#reply(call, { payload });
  }

  #replyError(call: number, code: number, message: string): void {
    this.#reply(call, { status: { code, message } });
  }

  #reply(callId: number, response: MessageInitShape<typeof ResponseSchema>): void {
    const data = toBinary(ResponseSchema, create(ResponseSchema, response));
    this.#send({ streamId: FROM_RUNTIME, callId, type: TtrpcMessageType.response, data });
  }

  #send(message: TtrpcMessage): void {
    this.#actions.push({ type: 'write', bytes: encodeTtrpc(message) });
  }

  #close(reason: string): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#actions.push({ type: 'closed', reason });
  }
}

function toSandbox(pod: PodSandbox | undefined): Sandbox {
  const { id = '', name = '', uid = '', namespace = '', annotations = {}, linux } = pod ?? {};
  const netns = linux?.namespaces.find(({ type }) => type === 'network')?.path || null;
  return { id, name, uid, namespace, annotations: new Map(Object.entries(annotations)), netns };
}
