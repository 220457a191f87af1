/**
 * Finds the node's container runtime, and queries its Container Runtime Interface (CRI).
 * Source: gRPC over HTTP/2; the `info` fields as containerd and CRI-O populate them.
 */

import { existsSync, readFileSync, readlinkSync } from 'node:fs';
import { connect } from 'node:http2';
import { createConnection } from 'node:net';
import { basename, join } from 'node:path';
import { unescape as percentDecode } from 'node:querystring';
import {
  create,
  type DescMessage,
  type DescMethodUnary,
  fromBinary,
  type MessageInitShape,
  type MessageShape,
  toBinary,
} from '@bufbuild/protobuf';
import * as z from 'zod';
import { ByteReader, ByteWriter } from '../../../lib/core/bytes.ts';
import { errorText, WeaveError } from '../../../lib/core/errors.ts';
import { readLinkOrNull } from '../../../lib/core/io/tolerant-read.ts';
import { RuntimeService } from './generated/cri_pb.ts';

const TIMEOUT_MS = 10_000;
/** Maximum response size. It is ample for the few hundred pods that a node can run. */
const MAX_RESPONSE_BYTES = 16 * 1024 * 1024;
const SANDBOX_READY = 0;
/** The size of the gRPC message prefix: a compression flag (1 byte) and a length (4 bytes). */
const PREFIX_BYTES = 5;

const MAX_LINKS = 40;
/**
 * The containerd namespace in which Kubernetes containers run. Containers in other containerd
 * namespaces, such as Docker's, don't use CNI.
 */
const NAMESPACE = 'k8s.io';
const CRIO_SOCKET = '/run/crio/crio.sock';

/** A pod sandbox, which is the container runtime's object for a pod and its namespaces. */
export interface Sandbox {
  /** The sandbox ID, which changes when the runtime recreates the pod. */
  readonly id: string;
  /**
   * The pod's UID according to the kubelet. For a static pod, it differs from the UID in the API
   * server.
   */
  readonly uid: string;
  readonly namespace: string;
  readonly name: string;
  readonly annotations: ReadonlyMap<string, string>;
  /** The host path of the pod's network namespace, or null if the pod uses the host network. */
  readonly netns: string | null;
}

const sandboxInfoSchema = z.object({
  runtimeSpec: z.object({
    linux: z.object({
      namespaces: z.array(z.object({ type: z.string(), path: z.string().optional() })),
    }),
  }),
});

/**
 * Queries the container runtime over its CRI socket. Calls reject on connection errors and gRPC
 * errors.
 */
export class CriClient {
  readonly #socketPath: string;

  constructor(socketPath: string) {
    this.#socketPath = socketPath;
  }

  /**
   * Lists the running pod sandboxes. A sandbox is not included while its network is being set up.
   */
  async sandboxes(): Promise<readonly Omit<Sandbox, 'netns'>[]> {
    const { items } = await this.#call(RuntimeService.method.listPodSandbox, {
      filter: { state: { state: SANDBOX_READY } },
    });
    return items.map(({ id, annotations, metadata }) => ({
      id,
      annotations: new Map(Object.entries(annotations)),
      name: metadata?.name ?? '',
      uid: metadata?.uid ?? '',
      namespace: metadata?.namespace ?? '',
    }));
  }

  /**
   * Returns the path of a pod sandbox's network namespace on the host. Returns null if the pod uses
   * the host network, or if the container runtime does not report the path.
   */
  async sandboxNetns(sandboxId: string): Promise<string | null> {
    const { info } = await this.#call(RuntimeService.method.podSandboxStatus, {
      podSandboxId: sandboxId,
      verbose: true,
    });
    const { data } = sandboxInfoSchema.safeParse(JSON.parse(info['info'] ?? '{}'));
    const namespaces = data?.runtimeSpec.linux.namespaces ?? [];
    return namespaces.find(({ type }) => type === 'network')?.path || null;
  }

  /** Stops a pod's sandbox and its containers. The kubelet then creates a new sandbox. */
  async stopSandbox(sandboxId: string): Promise<void> {
    await this.#call(RuntimeService.method.stopPodSandbox, { podSandboxId: sandboxId });
  }

  /** Returns the runtime's CNI settings as JSON, or an empty string if it does not report them. */
  async cniSettings(): Promise<string> {
    const { info } = await this.#call(RuntimeService.method.status, { verbose: true });
    return info['cniconfig'] ?? '';
  }

  async #call<Input extends DescMessage, Output extends DescMessage>(
    { name, input, output }: DescMethodUnary<Input, Output>,
    request: MessageInitShape<Input>,
  ): Promise<MessageShape<Output>> {
    const response = await this.#exchange(name, toBinary(input, create(input, request)));
    try {
      return fromBinary(output, response);
    } catch (error) {
      throw requestFailed(`the ${name} response is malformed: ${errorText(error)}`);
    }
  }

  #exchange(method: string, message: Uint8Array): Promise<Uint8Array> {
    return new Promise((resolve, reject) => {
      const session = connect('http://localhost', {
        createConnection: () => createConnection(this.#socketPath),
      });
      const fail = (text: string): void => {
        reject(requestFailed(text));
        session.destroy();
      };
      const timer = setTimeout(() => fail(`the ${method} request timed out`), TIMEOUT_MS);
      session.once('close', () => clearTimeout(timer));
      session.once('error', reject);
      const call = session.request({
        ':method': 'POST',
        ':path': `/${RuntimeService.typeName}/${method}`,
        'content-type': 'application/grpc',
        te: 'trailers',
      });
      let status = '0';
      const readStatus = (headers: Readonly<Record<string, unknown>>): void => {
        if (headers['grpc-status'] === undefined) return;
        const text = percentDecode(String(headers['grpc-message'] ?? ''));
        status = headers['grpc-status'] === '0' ? '0' : text || `code ${headers['grpc-status']}`;
      };
      call.on('response', readStatus).on('trailers', readStatus);
      call.once('error', reject);
      const parts: Buffer[] = [];
      let length = 0;
      call.on('data', (part: Buffer) => {
        length += part.length;
        if (length > MAX_RESPONSE_BYTES) fail(`the ${method} response is too large`);
        else parts.push(part);
      });
      call.once('end', () => {
        session.close();
        const response = Buffer.concat(parts);
        if (status !== '0') fail(status);
        // The response is empty if the connection closed early.
        else if (response.length < PREFIX_BYTES) fail(`the ${method} response is empty`);
        else if (new ByteReader(response, 1).u32be() !== response.length - PREFIX_BYTES)
          fail(`the ${method} response has the wrong length`);
        else resolve(response.subarray(PREFIX_BYTES));
      });
      call.end(new ByteWriter().u8(0).u32be(message.length).bytes(message).finish());
    });
  }
}

const requestFailed = (reason: string): WeaveError =>
  new WeaveError('runtime-failed', `container runtime request failed: ${reason}`);

interface ContainerRuntime {
  /** The path of the runtime's root directory, as seen from this container. */
  readonly root: string;
  readonly cri: CriClient;
}

/**
 * Locates the socket of the node's container runtime. For containerd, the socket path is read from
 * the command line of the `containerd-shim` process that is an ancestor of this process. For CRI-O,
 * the default socket path is checked. Returns null if neither runtime is found.
 * @param procPath The mount point of the host's /proc.
 */
export function findContainerRuntime(procPath: string): ContainerRuntime | null {
  for (let pid = readlinkSync(join(procPath, 'self')); Number(pid) > 1; pid = parentPid(pid)) {
    const argv = readFileSync(join(procPath, pid, 'cmdline'), 'utf8').split('\0');
    if (!basename(argv[0] ?? '').startsWith('containerd-shim')) continue;
    const after = (option: string): string => argv[argv.indexOf(option) + 1] ?? '';
    if (after('-namespace') !== NAMESPACE) return null;
    const root = join(procPath, pid, 'root');
    return { root, cri: new CriClient(resolveInRoot(root, after('-address'))) };
  }
  const root = join(procPath, '1/root');
  const socketPath = join(root, CRIO_SOCKET);
  return existsSync(socketPath) ? { root, cri: new CriClient(socketPath) } : null;

  function parentPid(pid: string): string {
    const stat = readFileSync(join(procPath, pid, 'stat'), 'utf8');
    return stat.slice(stat.lastIndexOf(')')).split(' ')[2] ?? '';
  }
}

/**
 * Resolves the symlinks in `path`, treating the directory `root` as the file system root. This is
 * needed for paths on the host. Normal resolution would follow an absolute symlink, such as
 * /var/run, into this container's file system.
 */
export function resolveInRoot(root: string, path: string): string {
  let at = '/';
  let rest = path.split('/');
  for (let links = 0; rest.length > 0;) {
    const [name = '', ...next] = rest;
    const target = name === '..' ? null : readLinkOrNull(join(root, at, name));
    if (target === null) [at, rest] = [join(at, name), next];
    else if (++links > MAX_LINKS)
      throw new WeaveError('too-many-links', `too many levels of symbolic links in ${path}`);
    else [at, rest] = [target.startsWith('/') ? '/' : at, [...target.split('/'), ...next]];
  }
  return join(root, at);
}
