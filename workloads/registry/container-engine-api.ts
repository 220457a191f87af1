/**
 * A minimal client for the Docker Engine API, which Podman and other engines also implement.
 * Source: Docker Engine API, "Inspect a container", "List containers", "Monitor events".
 */

import { type ClientRequest, type IncomingMessage, request } from 'node:http';
import { errorText, WeaveError } from '../../lib/core/errors.ts';
import { parseJsonOrNull } from '../../lib/core/untrusted-text.ts';

const TIMEOUT_MS = 5000;
/**
 * The maximum size of a response from the engine. Inspecting a container returns tens of kilobytes,
 * and listing containers returns a few kilobytes per container.
 */
const MAX_RESPONSE_BYTES = 64 * 1024 * 1024;
/** The maximum event size. An event is a few hundred bytes plus the container's labels. */
const MAX_EVENT_BYTES = 1024 * 1024;
/** Maps Docker's and Podman's event names to event kinds. */
const EVENTS: ReadonlyMap<string, ContainerEvent['kind']> = new Map([
  ['create', 'created'],
  ['start', 'started'],
  ['die', 'died'],
  ['died', 'died'],
  ['destroy', 'destroyed'],
  ['remove', 'destroyed'],
  ['rename', 'renamed'],
  ['health_status', 'health-changed'],
  ['pause', 'health-changed'],
  ['unpause', 'health-changed'],
  ['kill', 'signalled'],
]);

export interface ContainerEvent {
  readonly kind:
    | 'created'
    | 'started'
    | 'died'
    | 'destroyed'
    | 'renamed'
    | 'health-changed'
    | 'signalled';
  readonly id: string;
  /** The previous name of a renamed container. Docker reports it, but Podman does not. */
  readonly formerName?: string;
  /** The number of the signal that a container was sent. Only Docker reports it. */
  readonly signal?: number;
}

interface ContainerEngineRequest {
  readonly method?: 'GET' | 'POST' | 'DELETE';
  readonly path: string;
  readonly json?: unknown;
  /** The idle timeout for the request. */
  readonly timeoutMs?: number;
}

interface ContainerEventHandlers {
  /** Called when the event stream has opened. No event is missed from then on. */
  readonly onOpen: () => void;
  readonly onEvent: (event: ContainerEvent) => void;
  /** Called once when the stream ends. No other handler is called afterwards. */
  readonly onEnd: (reason: string) => void;
}

/**
 * Sends a GET request and returns the parsed JSON, or null if the engine responds with 400 or 404.
 * @throws {WeaveError} `container-engine-failed` on any other failure.
 */
export async function getContainerEngineJson(socketPath: string, path: string): Promise<unknown> {
  const { status, body } = await sendContainerEngineRequest(socketPath, { path });
  if (status === 404 || status === 400) return null;
  if (status !== 200) throw failed(`HTTP ${status} from ${socketPath}`);
  try {
    return JSON.parse(body);
  } catch (error) {
    throw failed(errorText(error));
  }
}

/** Streams container events until the connection ends or the returned function is called. */
export function watchContainerEvents(
  socketPath: string,
  handlers: ContainerEventHandlers,
): () => void {
  const filters = encodeURIComponent(JSON.stringify({ type: ['container'] }));
  let ended = false;
  const end = (reason: string): void => {
    if (ended) return;
    ended = true;
    call.destroy();
    handlers.onEnd(reason);
  };
  const call = open(socketPath, `/events?filters=${filters}`, (response) => {
    if (response.statusCode !== 200) {
      end(`HTTP ${response.statusCode} from ${socketPath}`);
      return;
    }
    handlers.onOpen();
    let line = '';
    response.setEncoding('utf8');
    response.on('data', (chunk: string) => {
      const parts = (line + chunk).split('\n');
      line = parts.pop() as string;
      for (const part of parts) {
        const event = parseEvent(part);
        if (event !== null && !ended) handlers.onEvent(event);
      }
      if (line.length > MAX_EVENT_BYTES) end('container event exceeds the size limit');
    });
    response.on('error', (error) => end(error.message));
    response.on('end', () => end(`${socketPath} closed the event stream`));
  });
  call.on('error', (error) => end(error.message));
  call.end();
  return () => {
    ended = true;
    call.destroy();
  };
}

/** Parses one line of the event stream. Returns null for irrelevant events and malformed lines. */
function parseEvent(line: string): ContainerEvent | null {
  const event: {
    readonly Action?: unknown;
    readonly status?: unknown;
    readonly Actor?: {
      readonly ID?: unknown;
      readonly Attributes?: { readonly oldName?: unknown; readonly signal?: unknown };
    };
  } = parseJsonOrNull(line) ?? {};
  // Docker appends details to some actions, as in `health_status: healthy`.
  const [action = ''] = String(event.Action ?? event.status).split(':', 1);
  const kind = EVENTS.get(action);
  const id = event.Actor?.ID;
  if (kind === undefined || typeof id !== 'string') return null;
  if (kind === 'signalled') return { kind, id, signal: Number(event.Actor?.Attributes?.signal) };
  const formerName = event.Actor?.Attributes?.oldName;
  if (kind !== 'renamed' || typeof formerName !== 'string') return { kind, id };
  return { kind, id, formerName: formerName.replace(/^\//, '') };
}

/**
 * Sends a request, and returns the response's status and body even if the status is an error.
 * @throws {WeaveError} `container-engine-failed` if the request fails or times out.
 */
export function sendContainerEngineRequest(
  socketPath: string,
  { method = 'GET', path, json, timeoutMs = TIMEOUT_MS }: ContainerEngineRequest,
): Promise<{ readonly status: number; readonly body: string }> {
  return new Promise((resolve, reject) => {
    const onResponse = (response: IncomingMessage): void => {
      let body = '';
      response.setEncoding('utf8');
      response.on('data', (chunk: string) => {
        body += chunk;
        if (body.length > MAX_RESPONSE_BYTES)
          call.destroy(new Error('container engine response exceeds the size limit'));
      });
      response.on('error', (error) => reject(failed(error.message)));
      response.on('end', () => resolve({ status: response.statusCode ?? 0, body }));
    };
    const call = open(socketPath, path, onResponse, method);
    call.setTimeout(timeoutMs, () => call.destroy(new Error(`no response from ${socketPath}`)));
    call.on('error', (error) => reject(failed(error.message)));
    if (json === undefined) {
      call.end();
    } else {
      call.setHeader('Content-Type', 'application/json');
      call.end(JSON.stringify(json));
    }
  });
}

const open = (
  socketPath: string,
  path: string,
  onResponse: (response: IncomingMessage) => void,
  method = 'GET',
): ClientRequest =>
  request({ socketPath, method, path, headers: { Host: 'localhost' }, agent: false }, onResponse);

function failed(reason: string): WeaveError {
  return new WeaveError('container-engine-failed', `container engine request failed: ${reason}`);
}
