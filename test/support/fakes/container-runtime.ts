/**
 * In-process fake container runtime. It lists pods over CRI and notifies NRI plugins when a pod
 * starts, like the reference implementation.
 * Source: kubernetes/cri-api; containerd/nri pkg/adaptation.
 */
import { createServer as createHttpServer } from 'node:http2';
import { createServer, type Socket } from 'node:net';
import { join } from 'node:path';
import { encodeProtobuf, ProtobufMessage } from '../../../kubernetes/runtime/protobuf.js';
import type { Sandbox } from '../../../kubernetes/runtime/sandbox.js';
import { encodeTtrpc, TtrpcMessageType, TtrpcReader } from '../../../kubernetes/runtime/ttrpc.js';

const TO_PLUGIN = 1;
const TO_RUNTIME = 2;
const PLUGIN_SERVICE = 'nri.pkg.api.v1alpha1.Plugin';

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
    const reply = new ProtobufMessage(
      await this.#callPlugin(method, encodeProtobuf([1, podOf(sandbox)])),
    );
    const status = reply.message(1);
    const refusal = status.number(1) === 0 ? null : status.text(2);
    return { ms: performance.now() - startedMs, refusal };
  }

  #callPlugin(method: string, payload: Uint8Array): Promise<Uint8Array> {
    this.#call += 2;
    const call = this.#call;
    const data = encodeProtobuf([1, PLUGIN_SERVICE], [2, method], [3, payload]);
    this.#plugin?.write(
      encodeTtrpc({ stream: TO_PLUGIN, call, type: TtrpcMessageType.request, data }),
    );
    return new Promise((resolve) => this.#answers.set(call, resolve));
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
        for (const { stream, call, data } of reader.read(bytes)) {
          if (stream === TO_PLUGIN) this.#answers.get(call)?.(data);
          else void this.#register(socket, call);
        }
      });
    });
    await new Promise<void>((resolve) => server.listen(path, resolve));
    this.#close.push(() => server.close());
  }

  async #register(socket: Socket, call: number): Promise<void> {
    const data = encodeProtobuf([2, new Uint8Array()]);
    socket.write(encodeTtrpc({ stream: TO_RUNTIME, call, type: TtrpcMessageType.response, data }));
    await this.#callPlugin('Configure', encodeProtobuf([2, 'fake'], [3, '1.0'], [5, 2000]));
    const pods = [...this.sandboxes.values()].map((one) => [1, podOf(one)] as const);
    await this.#callPlugin('Synchronize', encodeProtobuf(...pods));
    this.plugins += 1;
  }

  async #listenForKubelets(path: string): Promise<void> {
    const server = createHttpServer();
    server.on('stream', (stream, headers) => {
      const method = String(headers[':path']).split('/').at(-1);
      const parts: Buffer[] = [];
      stream.on('data', (part: Buffer) => parts.push(part));
      stream.on('end', () => {
        const message = this.#handleCriRequest(
          method ?? '',
          new ProtobufMessage(Buffer.concat(parts).subarray(5)),
        );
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

  #handleCriRequest(method: string, question: ProtobufMessage): Uint8Array {
    if (method === 'ListPodSandbox') {
      const items = [...this.sandboxes.values()].map(({ id, uid, name, namespace }) => {
        const metadata = encodeProtobuf([1, name], [2, uid], [3, namespace]);
        return [1, encodeProtobuf([1, id], [2, metadata])] as const;
      });
      return encodeProtobuf(...items);
    }
    const path = this.sandboxes.get(question.text(1))?.netns;
    const spec = { linux: { namespaces: [{ type: 'network', path }] } };
    const info = encodeProtobuf([1, 'info'], [2, JSON.stringify({ runtimeSpec: spec })]);
    return encodeProtobuf([2, info]);
  }
}

function podOf({ id, name, uid, namespace, annotations, netns }: Sandbox): Uint8Array {
  const network = encodeProtobuf([1, 'network'], [2, netns ?? '']);
  return encodeProtobuf(
    ...([
      [1, id],
      [2, name],
      [3, uid],
      [4, namespace],
    ] as const),
    ...[...annotations].map(([key, value]) => [6, encodeProtobuf([1, key], [2, value])] as const),
    [8, encodeProtobuf([5, network])],
  );
}
