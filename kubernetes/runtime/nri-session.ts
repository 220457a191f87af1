/**
 * State machine of one connection to the Node Resource Interface, as a plugin:
 *
 *   register ──▶ Configure: which events ──▶ Synchronize: all pods, in parts ──▶ events
 *
 * The runtime holds a pod until the plugin has answered, and its other pods, too. A plugin that
 * takes too long is thrown out, and an error in answer to "run" can keep the runtime from starting
 * again (containerd, issue 13609). So each call is answered in time, whatever happens here, and
 * only the creation of a container may be refused, which the kubelet tries again.
 * Source: containerd/nri pkg/adaptation/plugin.go.
 */
import type { Timeout } from '../../core/clock.js';
import { errorText } from '../../core/errors.js';
import {
  decodeCall,
  decodeConfigure,
  decodePod,
  decodeReply,
  decodeSynchronize,
  encodeConfigured,
  encodeRefusal,
  encodeRegistration,
  encodeReply,
  encodeSynchronized,
  PodEvent,
  RpcCode,
} from './nri-messages.js';
import { Message } from './protobuf.js';
import type { Sandbox } from './sandbox.js';
import { encodeTtrpc, MessageType, TtrpcReader } from './ttrpc.js';

/** Byte streams by who calls. */
const FROM_RUNTIME = 1;
const FROM_PLUGIN = 2;
const REGISTRATION = 1;
/** After all others, so that they have made their changes. */
const INDEX = '90';
/** The runtime waits as long. */
const REGISTRATION_MS = 5_000;
/** It sends its pods once none of them is about to start. */
const SYNCHRONIZATION_MS = 60_000;
/** Of runtimes that do not tell it. */
const USUAL_LIMIT_MS = 2_000;
/** Leaves time for the way back on a busy node. */
const USED_SHARE = 0.7;
/** The runtime sends one event after the other. */
const MAX_OPEN_CALLS = 64;

const EVENTS: Readonly<Record<string, number>> = {
  RunPodSandbox: PodEvent.run,
  StopPodSandbox: PodEvent.stop,
  RemovePodSandbox: PodEvent.remove,
  CreateContainer: PodEvent.create,
};

export type NriAction =
  | { readonly type: 'write'; readonly bytes: Uint8Array }
  /** All pods of the node. Events follow. @param runtime its name and version. */
  | { readonly type: 'pods'; readonly pods: readonly Sandbox[]; readonly runtime: string }
  /** To be answered by `answer`. `create` is one of its containers. */
  | { readonly type: 'run' | 'create'; readonly pod: Sandbox; readonly call: number }
  | { readonly type: 'stop'; readonly pod: Sandbox }
  /** The connection is of no use any more. */
  | { readonly type: 'closed'; readonly reason: string };

interface OpenCall {
  readonly isCreation: boolean;
  readonly untilMs: number;
}

export class NriSession {
  readonly #reader = new TtrpcReader([FROM_RUNTIME, FROM_PLUGIN]);
  readonly #actions: NriAction[] = [];
  /** BOUNDED by MAX_OPEN_CALLS. */
  readonly #open = new Map<number, OpenCall>();
  /** Of a list that goes on. BOUNDED by the pods of a node. */
  #pods: Sandbox[] = [];
  #runtime = '';
  #limitMs = USUAL_LIMIT_MS * USED_SHARE;
  /** null: events come. */
  #readyByMs: number | null;
  #isClosed = false;

  /** @param name under which the runtime's log has this plugin. */
  constructor(name: string, nowMs: number) {
    this.#readyByMs = nowMs + REGISTRATION_MS;
    const data = encodeRegistration(name, INDEX);
    this.#send({ stream: FROM_PLUGIN, call: REGISTRATION, type: MessageType.request, data });
  }

  pollAction(): NriAction | null {
    return this.#actions.shift() ?? null;
  }

  nextTimeout(): Timeout | null {
    if (this.#isClosed) return null;
    if (this.#readyByMs !== null) return { atMs: this.#readyByMs, reason: 'registration' };
    const [first] = this.#open.values();
    return first === undefined ? null : { atMs: first.untilMs, reason: 'answer' };
  }

  handleTimeout(nowMs: number): void {
    if (this.#readyByMs !== null && nowMs >= this.#readyByMs) {
      this.#close('the runtime did not answer in time');
    }
    for (const [call, { untilMs }] of this.#open) {
      if (untilMs <= nowMs) this.answer(call, 'it waits for its interface on the second network');
    }
  }

  handleBytes(bytes: Uint8Array, nowMs: number): void {
    if (this.#isClosed) return;
    try {
      for (const { stream, call, type, data } of this.#reader.read(bytes)) {
        if (stream === FROM_PLUGIN && type === MessageType.response) this.#handleReply(data);
        if (stream === FROM_RUNTIME && type === MessageType.request) {
          this.#handleCall(call, data, nowMs);
        }
      }
    } catch (error) {
      this.#close(errorText(error));
    }
  }

  /**
   * No effect if the time is over.
   * @param refusal why a container must not be created; others are never refused. null: go on.
   */
  answer(call: number, refusal: string | null): void {
    const open = this.#open.get(call);
    if (open === undefined || this.#isClosed) return;
    this.#open.delete(call);
    const isRefused = refusal !== null && open.isCreation;
    this.#reply(
      call,
      isRefused
        ? encodeRefusal(RpcCode.failedPrecondition, refusal)
        : encodeReply(new Uint8Array()),
    );
  }

  #handleReply(data: Uint8Array): void {
    const { refusal } = decodeReply(data);
    if (refusal !== null) this.#close(`the runtime refuses this plugin: ${refusal}`);
  }

  #handleCall(call: number, data: Uint8Array, nowMs: number): void {
    const { method, payload } = decodeCall(data);
    switch (method) {
      case 'Configure': {
        const { runtime, limitMs } = decodeConfigure(payload);
        this.#runtime = runtime;
        this.#limitMs = (limitMs || USUAL_LIMIT_MS) * USED_SHARE;
        this.#readyByMs = nowMs + SYNCHRONIZATION_MS;
        this.#reply(call, encodeReply(encodeConfigured()));
        return;
      }
      case 'Synchronize':
        this.#synchronize(call, payload);
        return;
      case 'Shutdown':
        this.#reply(call, encodeReply(new Uint8Array()));
        this.#close('the runtime ends');
        return;
      case 'StateChange': {
        // Runtimes before NRI 0.12.
        const event = new Message(payload).number(1);
        this.#handleEvent(call, event, () => decodePod(payload, 2), nowMs);
        return;
      }
      default: {
        const event = EVENTS[method];
        if (event !== undefined) {
          this.#handleEvent(call, event, () => decodePod(payload, 1), nowMs);
        } else this.#reply(call, encodeRefusal(RpcCode.unimplemented, `no ${method.slice(0, 64)}`));
      }
    }
  }

  #synchronize(call: number, payload: Uint8Array): void {
    const { pods, isMore } = decodeSynchronize(payload);
    this.#pods.push(...pods);
    this.#reply(call, encodeReply(encodeSynchronized(isMore)));
    if (isMore) return;
    this.#readyByMs = null;
    this.#actions.push({ type: 'pods', pods: this.#pods, runtime: this.#runtime });
    this.#pods = [];
  }

  #handleEvent(call: number, event: number, pod: () => Sandbox, nowMs: number): void {
    const isAwaited = event === PodEvent.run || event === PodEvent.create;
    const isCreation = event === PodEvent.create;
    this.#open.set(call, { isCreation, untilMs: nowMs + this.#limitMs });
    if (!isAwaited || this.#open.size > MAX_OPEN_CALLS) this.answer(call, null);
    if (isAwaited) this.#actions.push({ type: isCreation ? 'create' : 'run', pod: pod(), call });
    else if (event === PodEvent.stop) this.#actions.push({ type: 'stop', pod: pod() });
  }

  #reply(call: number, data: Uint8Array): void {
    this.#send({ stream: FROM_RUNTIME, call, type: MessageType.response, data });
  }

  #send(message: Parameters<typeof encodeTtrpc>[0]): void {
    this.#actions.push({ type: 'write', bytes: encodeTtrpc(message) });
  }

  #close(reason: string): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#actions.push({ type: 'closed', reason });
  }
}
