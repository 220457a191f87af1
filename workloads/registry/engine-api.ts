/**
 * Client for the few calls needed of Docker's API, which podman and others speak as well.
 * Source: Docker Engine API, "Inspect a container", "List containers", "Monitor events".
 */
import { type ClientRequest, type IncomingMessage, request } from 'node:http';
import { errorText, WeaveError } from '../../core/errors.js';

const TIMEOUT_MS = 5000;
/** The reply for one container has some dozen kilobytes, a list a few for each container. */
const MAX_ANSWER_BYTES = 64 * 1024 * 1024;
/** An event has some hundred bytes, plus the labels of its container. */
const MAX_EVENT_BYTES = 1024 * 1024;
/** Docker's names of events, each followed by podman's. */
const EVENTS: ReadonlyMap<string, ContainerEvent['kind']> = new Map([
  ['create', 'created'],
  ['start', 'started'],
  ['die', 'died'],
  ['died', 'died'],
  ['destroy', 'destroyed'],
  ['remove', 'destroyed'],
  ['rename', 'renamed'],
]);

export interface ContainerEvent {
  readonly kind: 'created' | 'started' | 'died' | 'destroyed' | 'renamed';
  readonly id: string;
  /** Of a renamed container, if the engine tells; podman does not. */
  readonly formerName?: string;
}

export interface EngineRequest {
  readonly method?: 'GET' | 'POST' | 'DELETE';
  readonly path: string;
  readonly json?: unknown;
  /** Without any data from the engine. */
  readonly timeoutMs?: number;
}

export interface EventHandlers {
  /** No event is missed from now on. */
  readonly onOpen: () => void;
  readonly onEvent: (event: ContainerEvent) => void;
  /** Called once, and nothing after it. */
  readonly onEnd: (reason: string) => void;
}

/**
 * @returns the parsed reply, or null if the engine does not know the object (400, 404).
 * @throws {WeaveError} `container-engine-failed`
 */
export async function engineGet(socketPath: string, path: string): Promise<unknown> {
  const text = await get(socketPath, path);
  try {
    return text === null ? null : JSON.parse(text);
  } catch (error) {
    throw failed(errorText(error));
  }
}

/** Follows the events of containers until the stream breaks or the returned function is called. */
export function followEvents(socketPath: string, handlers: EventHandlers): () => void {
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
      if (line.length > MAX_EVENT_BYTES) end('an event is too long');
    });
    response.on('error', (error) => end(error.message));
    response.on('end', () => end(`${socketPath} ended the stream of events`));
  });
  call.on('error', (error) => end(error.message));
  call.end();
  return () => {
    ended = true;
    call.destroy();
  };
}

/** @returns null for other kinds of events, and for lines that are not an event. */
function parseEvent(line: string): ContainerEvent | null {
  let event: {
    readonly Action?: unknown;
    readonly status?: unknown;
    readonly Actor?: {
      readonly ID?: unknown;
      readonly Attributes?: { readonly oldName?: unknown };
    };
  };
  try {
    event = JSON.parse(line) ?? {};
  } catch {
    return null;
  }
  const kind = EVENTS.get(String(event.Action ?? event.status));
  const id = event.Actor?.ID;
  if (kind === undefined || typeof id !== 'string') return null;
  const formerName = event.Actor?.Attributes?.oldName;
  if (kind !== 'renamed' || typeof formerName !== 'string') return { kind, id };
  return { kind, id, formerName: formerName.replace(/^\//, '') };
}

async function get(socketPath: string, path: string): Promise<string | null> {
  const { status, body } = await engineCall(socketPath, { path });
  if (status === 200) return body;
  if (status === 404 || status === 400) return null;
  throw failed(`HTTP ${status} from ${socketPath}`);
}

/**
 * @returns status and text of the reply, whatever the status is.
 * @throws {WeaveError} `container-engine-failed`
 */
export function engineCall(
  socketPath: string,
  { method = 'GET', path, json, timeoutMs = TIMEOUT_MS }: EngineRequest,
): Promise<{ readonly status: number; readonly body: string }> {
  return new Promise((resolve, reject) => {
    const onResponse = (response: IncomingMessage): void => {
      let body = '';
      response.setEncoding('utf8');
      response.on('data', (chunk: string) => {
        body += chunk;
        if (body.length > MAX_ANSWER_BYTES) call.destroy(new Error('the answer is too long'));
      });
      response.on('error', (error) => reject(failed(error.message)));
      response.on('end', () => resolve({ status: response.statusCode ?? 0, body }));
    };
    const call = open(socketPath, path, onResponse, method);
    call.setTimeout(timeoutMs, () => call.destroy(new Error(`no answer from ${socketPath}`)));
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
  return new WeaveError('container-engine-failed', `cannot ask the container engine: ${reason}`);
}
