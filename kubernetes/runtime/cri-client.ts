/** Asks the container runtime by gRPC, as the kubelet does. Source: gRPC over HTTP/2. */
import { connect } from 'node:http2';
import { createConnection } from 'node:net';
import { ByteReader, ByteWriter } from '../../core/bytes.js';
import { WeaveError } from '../../core/errors.js';
import {
  decodeNetns,
  decodeSandboxes,
  RUNTIME_SERVICE,
  runningSandboxes,
  runtimeStatus,
  sandboxStatus,
} from './cri-messages.js';
import type { Sandbox } from './sandbox.js';

const TIMEOUT_MS = 10_000;
/** Of an answer; a node has some hundred pods. */
const MAX_ANSWER_BYTES = 16 * 1024 * 1024;

/** Each call may reject with what the connection or the runtime says. */
export class CriClient {
  readonly #socketPath: string;

  constructor(socketPath: string) {
    this.#socketPath = socketPath;
  }

  /** Pods that run now. Those whose network is being made are not among them yet. */
  async sandboxes(): Promise<readonly Omit<Sandbox, 'netns'>[]> {
    return decodeSandboxes(await this.#call('ListPodSandbox', runningSandboxes()));
  }

  /** @returns as `Sandbox.netns`. */
  async netnsOf(sandboxId: string): Promise<string | null> {
    return decodeNetns(await this.#call('PodSandboxStatus', sandboxStatus(sandboxId)));
  }

  /** @returns the runtime's status with its settings, a message that contains JSON. */
  status(): Promise<Uint8Array> {
    return this.#call('Status', runtimeStatus());
  }

  #call(method: string, message: Uint8Array): Promise<Uint8Array> {
    return new Promise((resolve, reject) => {
      const session = connect('http://localhost', {
        createConnection: () => createConnection(this.#socketPath),
      });
      const fail = (text: string): void => {
        reject(new WeaveError('runtime-failed', `the container runtime: ${text}`));
        session.destroy();
      };
      const timer = setTimeout(() => fail(`no answer to ${method} in time`), TIMEOUT_MS);
      session.once('close', () => clearTimeout(timer));
      session.once('error', reject);
      const call = session.request({
        ':method': 'POST',
        ':path': `/${RUNTIME_SERVICE}/${method}`,
        'content-type': 'application/grpc',
        te: 'trailers',
      });
      let status = '0';
      const note = (headers: Readonly<Record<string, unknown>>): void => {
        if (headers['grpc-status'] === undefined) return;
        const text = decodeURIComponent(String(headers['grpc-message'] ?? ''));
        status = headers['grpc-status'] === '0' ? '0' : text || `code ${headers['grpc-status']}`;
      };
      call.on('response', note).on('trailers', note);
      call.once('error', reject);
      const parts: Buffer[] = [];
      let length = 0;
      call.on('data', (part: Buffer) => {
        length += part.length;
        if (length > MAX_ANSWER_BYTES) fail(`the answer to ${method} is too long`);
        else parts.push(part);
      });
      call.once('end', () => {
        session.close();
        const answer = Buffer.concat(parts);
        if (status !== '0') fail(status);
        // So it is if the connection ends.
        else if (answer.length < PREFIX_BYTES) fail(`the answer to ${method} is empty`);
        else
          resolve(answer.subarray(PREFIX_BYTES, PREFIX_BYTES + new ByteReader(answer, 1).u32be()));
      });
      call.end(new ByteWriter().u8(0).u32be(message.length).bytes(message).finish());
    });
  }
}

/** Of each message: whether it is compressed, and its length. */
const PREFIX_BYTES = 5;
