/**
 * Requests the URL in its argument at a fixed rate, and prints each outcome as a line of JSON.
 */
import { get } from 'node:http';
import { text } from 'node:stream/consumers';

const INTERVAL_MS = 100;
const TIMEOUT_MS = 3000;
/**
 * The client pauses while this many requests are unanswered. Otherwise a server that is briefly
 * short of CPU time starts threads faster than it finishes them, and never recovers.
 */
const MAX_PENDING = 3;

export interface HttpOutcome {
  /** When the request was sent, in Unix milliseconds. */
  readonly sentMs: number;
  /** The HTTP status, or 0 if there was no complete response in time. */
  readonly status: number;
  readonly body: string;
}

function request(url: string): Promise<Omit<HttpOutcome, 'sentMs'>> {
  return new Promise((resolve, reject) => {
    get(url, { agent: false, signal: AbortSignal.timeout(TIMEOUT_MS) }, (response) => {
      text(response).then((body) => resolve({ status: response.statusCode ?? 0, body }), reject);
    }).on('error', reject);
  });
}

let pending = 0;
setInterval(async () => {
  if (pending === MAX_PENDING) return;
  pending += 1;
  const sentMs = Date.now();
  const outcome = await request(process.argv[2] ?? '').catch((error: Error) => ({
    status: 0,
    body: error.message,
  }));
  pending -= 1;
  console.log(JSON.stringify({ sentMs, ...outcome }));
}, INTERVAL_MS);
