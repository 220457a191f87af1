/**
 * In-process fake container runtime. It lists pods over CRI and notifies NRI plugins when a pod
 * starts, like the reference implementation.
 * Source: kubernetes/cri-api; containerd/nri pkg/adaptation.
 */
import { createServer as createHttpServer, type ServerHttp2Stream } from 'node:http2';
import { createServer, type Socket } from 'node:net';
import { join } from 'node:path';
import {
  create,
  type DescMessage,
  fromBinary,
  type MessageInitShape,
  toBinary,
} from '@bufbuild/protobuf';
import type { Sandbox } from '../../../features/kubernetes/runtime/cri-client.ts';
import * as cri from '../../../features/kubernetes/runtime/generated/cri_pb.ts';
import * as nri from '../../../features/kubernetes/runtime/generated/nri_pb.ts';
import {
  RequestSchema,
  ResponseSchema,
} from '../../../features/kubernetes/runtime/generated/ttrpc_pb.ts';
import {
  encodeTtrpc,
  TtrpcMessageType,
  TtrpcReader,
} from '../../../features/kubernetes/runtime/ttrpc-framing.ts';

const TO_PLUGIN = 1;
const TO_RUNTIME = 2;
const PLUGIN_SERVICE = 'nri.pkg.api.v1alpha1.Plugin';

export const encodeProtobuf = <Schema extends DescMessage>(
  schema: Schema,
  fields: MessageInitShape<Schema>,
): Uint8Array => toBinary(schema, create(schema, fields));

export interface StartAnswer {
  readonly ms: number;
  /** The plugin's reason for rejecting the request, or null if it was accepted. */
  readonly refusal: string | null;
}

export class ContainerRuntime {
  /** Running pod sandboxes, keyed by ID. */
  readonly sandboxes = new Map<string, Sandbox>();
  readonly #close: (() => void)[] = [];
  readonly #answers = new Map<number, (data: Uint8Array) => void>();
  #plugin: Socket | null = null;
  #call = -1;
  /** Number of plugins that have completed synchronisation. */
  plugins = 0;

  /** Listens on `crio/crio.sock` in `folder`, and also on `nri/nri.sock` if `hasNri` is set. */
  static async start(folder: string, hasNri: boolean): Promise<ContainerRuntime> {
    const runtime = new ContainerRuntime();
    await runtime.#listenForKubelets(join(folder, 'crio/crio.sock'));
    if (hasNri) await runtime.#listenForPlugins(join(folder, 'nri/nri.sock'));
    return runtime;
  }

  close(): void {
    for (const close of this.#close) close();
    this.#plugin?.destroy();
  }

  /** Starts a pod sandbox. CRI lists the sandbox only after the NRI plugin has responded. */
  async run(sandbox: Sandbox): Promise<StartAnswer> {
    const answer = await this.#notifyPlugin('RunPodSandbox', sandbox);
    this.sandboxes.set(sandbox.id, sandbox);
    return answer;
  }

  createContainer(sandbox: Sandbox): Promise<StartAnswer> {
    return this.#notifyPlugin('CreateContainer', sandbox);
  }

  async stop(sandbox: Sandbox): Promise<void> {
    this.sandboxes.delete(sandbox.id);
    await this.#notifyPlugin('StopPodSandbox', sandbox);
  }

  async #notifyPlugin(method: string, sandbox: Sandbox): Promise<StartAnswer> {
    if (this.#plugin === null) return { ms: 0, refusal: null };
    const startedMs = performance.now();
    const request = encodeProtobuf(nri.PodRequestSchema, { pod: podOf(sandbox) });
    const { status } = fromBinary(ResponseSchema, await this.#callPlugin(method, request));
    const refusal = status?.code ? status.message : null;
    return { ms: performance.now() - startedMs, refusal };
  }

  #callPlugin(method: string, payload: Uint8Array): Promise<Uint8Array> {
    this.#call += 2;
    const callId = this.#call;
    const data = encodeProtobuf(RequestSchema, { service: PLUGIN_SERVICE, method, payload });
    this.#plugin?.write(
      encodeTtrpc({ streamId: TO_PLUGIN, callId, type: TtrpcMessageType.request, data }),
    );
    return new Promise((resolve) => this.#answers.set(callId, resolve));
  }

  async #listenForPlugins(path: string): Promise<void> {
    const server = createServer((socket) => {
      const reader = new TtrpcReader([TO_PLUGIN, TO_RUNTIME]);
      this.#plugin = socket;
      this.#call = -1;
      socket.on('error', () => {});
      socket.on('close', () => {
        if (this.#plugin === socket) this.#plugin = null;
      });
      socket.on('data', (bytes: Buffer) => {
        for (const { streamId, callId, data } of reader.read(bytes)) {
          if (streamId === TO_PLUGIN) this.#answers.get(callId)?.(data);
          else void this.#register(socket, callId);
        }
      });
    });
    await new Promise<void>((resolve) => server.listen(path, resolve));
    this.#close.push(() => server.close());
  }

  async #register(socket: Socket, callId: number): Promise<void> {
    const data = encodeProtobuf(ResponseSchema, {});
    socket.write(
      encodeTtrpc({ streamId: TO_RUNTIME, callId, type: TtrpcMessageType.response, data }),
    );
    const settings = { runtimeName: 'fake', runtimeVersion: '1.0', requestTimeoutMs: 2000n };
    await this.#callPlugin('Configure', encodeProtobuf(nri.ConfigureRequestSchema, settings));
    const pods = [...this.sandboxes.values()].map(podOf);
    await this.#callPlugin('Synchronize', encodeProtobuf(nri.SynchronizeRequestSchema, { pods }));
    this.plugins += 1;
  }

  async #listenForKubelets(path: string): Promise<void> {
    const server = createHttpServer();
    server.on('stream', (stream: ServerHttp2Stream, headers) => {
      const method = String(headers[':path']).split('/').at(-1);
      const parts: Buffer[] = [];
      stream.on('data', (part: Buffer) => parts.push(part));
      stream.on('end', () => {
        const message = this.#handleCriRequest(method ?? '', Buffer.concat(parts).subarray(5));
        const prefix = Buffer.alloc(5);
        prefix.writeUInt32BE(message.length, 1);
        stream.respond({ ':status': 200 }, { waitForTrailers: true });
        stream.on('wantTrailers', () => stream.sendTrailers({ 'grpc-status': '0' }));
        stream.end(Buffer.concat([prefix, message]));
      });
    });
    await new Promise<void>((resolve) => server.listen(path, resolve));
    this.#close.push(() => server.close());
  }

  #handleCriRequest(method: string, request: Uint8Array): Uint8Array {
    if (method === 'ListPodSandbox') {
      const items = [...this.sandboxes.values()].map(({ id, uid, name, namespace }) => ({
        id,
        metadata: { name, uid, namespace },
      }));
      return encodeProtobuf(cri.ListPodSandboxResponseSchema, { items });
    }
    if (method === 'Status') return encodeProtobuf(cri.StatusResponseSchema, {});
    const { podSandboxId } = fromBinary(cri.PodSandboxStatusRequestSchema, request);
    const path = this.sandboxes.get(podSandboxId)?.netns;
    const runtimeSpec = { linux: { namespaces: [{ type: 'network', path }] } };
    const info = { info: JSON.stringify({ runtimeSpec }) };
    return encodeProtobuf(cri.PodSandboxStatusResponseSchema, { info });
  }
}

const podOf = ({ annotations, netns, ...identity }: Sandbox) => ({
  ...identity,
  annotations: Object.fromEntries(annotations),
  linux: { namespaces: [{ type: 'network', path: netns ?? '' }] },
});
