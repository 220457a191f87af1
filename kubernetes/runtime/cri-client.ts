/**
 * A minimal gRPC client for the Container Runtime Interface (CRI).
 * Source: gRPC over HTTP/2.
 */
import { connect } from 'node:http2';
import { createConnection } from 'node:net';
import { ByteReader, ByteWriter } from '../../core/bytes.js';
import { WeaveError } from '../../core/errors.js';
import {
  decodeSandboxes,
  decodeSandboxNetnsPath,
  encodeListSandboxesRequest,
  encodeRuntimeStatusRequest,
  encodeSandboxStatusRequest,
  RUNTIME_SERVICE,
} from './cri-messages.js';
import type { Sandbox } from './sandbox.js';

const TIMEOUT_MS = 10_000;
/** Maximum response size. It is ample for the few hundred pods that a node can run. */
const MAX_RESPONSE_BYTES = 16 * 1024 * 1024;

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
    return decodeSandboxes(await this.#call('ListPodSandbox', encodeListSandboxesRequest()));
  }

  /**
   * Returns the path of a pod sandbox's network namespace on the host. Returns null if the pod uses
   * the host network, or if the container runtime does not report the path.
   */
  async sandboxNetns(sandboxId: string): Promise<string | null> {
    return decodeSandboxNetnsPath(
      await this.#call('PodSandboxStatus', encodeSandboxStatusRequest(sandboxId)),
    );
  }

  /** Returns the runtime's raw status response, which embeds its configuration as JSON. */
  status(): Promise<Uint8Array> {
    return this.#call('Status', encodeRuntimeStatusRequest());
  }

  #call(method: string, message: Uint8Array): Promise<Uint8Array> {
    return new Promise((resolve, reject) => {
      const session = connect('http://localhost', {
        createConnection: () => createConnection(this.#socketPath),
      });
      const fail = (text: string): void => {
        reject(new WeaveError('runtime-failed', `container runtime request failed: ${text}`));
        session.destroy();
      };
      const timer = setTimeout(() => fail(`the ${method} request timed out`), TIMEOUT_MS);
      session.once('close', () => clearTimeout(timer));
      session.once('error', reject);
      const call = session.request({
        ':method': 'POST',
        ':path': `/${RUNTIME_SERVICE}/${method}`,
        'content-type': 'application/grpc',
        te: 'trailers',
      });
      let status = '0';
      const readStatus = (headers: Readonly<Record<string, unknown>>): void => {
        if (headers['grpc-status'] === undefined) return;
        const text = decodeURIComponent(String(headers['grpc-message'] ?? ''));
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
        else
          resolve(
            response.subarray(PREFIX_BYTES, PREFIX_BYTES + new ByteReader(response, 1).u32be()),
          );
      });
      call.end(new ByteWriter().u8(0).u32be(message.length).bytes(message).finish());
    });
  }
}

/** The size of the gRPC message prefix: a compression flag (1 byte) and a length (4 bytes). */
const PREFIX_BYTES = 5;
