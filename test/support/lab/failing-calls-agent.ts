/**
 * Runs a router whose calls to the host can be made to fail. It takes the router's own arguments,
 * and serves one `CallsRequest` per connection on the Unix socket `$CALLS_SOCKET`.
 *
 * The methods of `HostDeps` are found by reflection, and their callers from the stack, so new code
 * is covered without being listed. The file functions cover state files and sysctls.
 */
import fs from 'node:fs';
import { syncBuiltinESMExports } from 'node:module';
import { createServer } from 'node:net';
import { constants, hostname } from 'node:os';
import { inspect } from 'node:util';
import { systemClock } from '../../../lib/core/clock.ts';
import { SysError } from '../../../lib/core/errors.ts';
import { HealthTracker } from '../../../lib/core/health-tracker.ts';
import { TICK_MS } from '../../../lib/core/io/periodic-task.ts';
import { systemRandom } from '../../../lib/sys/random.ts';
import { readEarlierNetwork } from '../../../router/options/earlier-network.ts';
import { readLocalFile } from '../../../router/options/read-local-file.ts';
import { parseStartupAction } from '../../../router/options/router-config.ts';
import { createLogger } from '../../../router/process/create-logger.ts';
import { Router } from '../../../router/router.ts';
import { type RouterInstance, startInstance } from '../../../router/router-instance.ts';
import { installSkippingClock } from '../fakes/skipping-clock.ts';

export interface CallFault {
  /** The start of the call sites that fail: a whole site, a method, or nothing for all of them. */
  readonly prefix: string;
  /** Whether only the next such call fails. */
  readonly isSingle: boolean;
}

export interface CallsRequest {
  /** The fault from now on. If it is absent, the fault and the recording are unchanged. */
  readonly fault?: CallFault | null;
  /** Whether to record the call sites until the next fault is set. That slows the router down. */
  readonly records?: boolean;
  /** How many seconds to skip. A single failure ends the skip early. */
  readonly seconds?: number;
}

export interface CallsReply {
  /** The recorded call sites, as `OBJECT.METHOD(WORDS) at CALLERS`. */
  readonly sites: readonly string[];
  readonly failures: number;
}

/** The members of `HostDeps` that do not call the host. */
const NOT_HOST_CALLS = ['env', 'ipv6Mapping'];
/** The methods that are documented to handle their own errors. */
const NEVER_FAIL = ['sysctl.read', 'netns.loadModule', 'engines.listNames', 'engines.listSidecars'];
const FILE_FUNCTIONS = ['readFileSync', 'writeFileSync', 'renameSync', 'fsyncSync'];
const ASYNC_FILE_FUNCTIONS = ['rename'];
/** The methods that one caller uses for several tables or files, which are named in the site. */
const SHARED_CALLS = ['nft.apply', 'nft.fingerprint', 'fs.rename'];
const ROOT_URL = new URL('../../../', import.meta.url).href;
/** The number of calling files, and of words in the arguments, that tell call sites apart. */
const SITE_CALLERS = 3;
const SITE_WORDS = 5;

const skipTick = installSkippingClock();
let fault: CallFault | null = null;
let failures = 0;
let sites: Set<string> | null = null;
const isSpent = (): boolean => fault?.isSingle === true && failures > 0;

/** Describes the current call, or returns null if it does not come directly from the product. */
function describeSite(name: string, args: readonly unknown[]): string | null {
  const frames = (new Error().stack ?? '').split('\n').slice(3);
  if (!frames[0]?.includes(ROOT_URL)) return null;
  const callers = new Map<string, string>();
  for (const frame of frames) {
    const [file = 'test/', line] = frame.split(ROOT_URL)[1]?.split(':') ?? [];
    if (!file.startsWith('test/') && !callers.has(file)) callers.set(file, `${file}:${line}`);
  }
  const subject = SHARED_CALLS.includes(name) ? inspect(args[1]).replace(/^'\/.*\//, '') : '';
  // Numbers, addresses and the names of ports differ between calls.
  const words = subject.match(/\b(?![a-f]+\b|vethwe)[a-z_]{4,}\b/g)?.slice(0, SITE_WORDS) ?? [];
  return `${name}(${words.join(' ')}) at ${[...callers.values()].slice(0, SITE_CALLERS).join(' ')}`;
}

function wrapMethod(owner: object, ownerName: string, method: string): void {
  const name = `${ownerName}.${method}`;
  const original: unknown = Reflect.get(owner, method);
  if (typeof original !== 'function' || NEVER_FAIL.includes(name)) return;
  let isAsync = original.constructor.name === 'AsyncFunction';
  Reflect.set(owner, method, (...args: unknown[]): unknown => {
    const prefix = fault === null || isSpent() ? null : fault.prefix;
    const mayFail = prefix === '' || prefix?.startsWith(`${name}(`);
    const site = mayFail || sites !== null ? describeSite(name, args) : null;
    if (site !== null) sites?.add(site);
    if (prefix !== null && site?.startsWith(prefix)) {
      failures += 1;
      const error = new SysError(`injected into ${name}`, constants.errno.ENOMEM, 'ENOMEM');
      if (isAsync) return Promise.reject(error);
      throw error;
    }
    const result: unknown = original.apply(owner, args);
    isAsync = result instanceof Promise;
    return result;
  });
}

/** Returns the names of an object's own properties, and those of its class. */
function listProperties(object: object): string[] {
  const prototype: object = Object.getPrototypeOf(object);
  const inherited = prototype === Object.prototype ? [] : Object.getOwnPropertyNames(prototype);
  return [...Object.keys(object), ...inherited.filter((name) => name !== 'constructor')];
}

/** Starts the router as router/main.ts does, without reloads and take-overs. */
async function startRouter(): Promise<RouterInstance> {
  const version = 'test';
  const action = parseStartupAction({
    argv: process.argv.slice(2),
    env: process.env,
    readFile: readLocalFile,
    readEarlierNetwork,
    hostName: hostname(),
    version,
  });
  if (action.kind !== 'run') throw new Error(inspect(action));
  const log = createLogger(
    { level: 'info', format: action.loaded.config.logFormat },
    { clock: systemClock, write: (text) => void process.stderr.write(text) },
  );
  const instances: RouterInstance[] = [];
  const health = new HealthTracker({ clock: systemClock, log });
  const router = new Router(
    action.loaded,
    {
      env: { clock: systemClock, random: systemRandom, log, health },
      version,
      processEnv: process.env,
      kubernetes: null,
      features: [],
      describeOptions: () => ({ options: {}, hasSuccessor: false }),
    },
    async (...args) => {
      const instance = await startInstance(...args);
      instances.push(instance);
      return instance;
    },
  );
  for (const event of ['exit', 'handOver'] as const) router.on(event, () => process.exit(1));
  await router.start();
  return instances.at(-1) as RouterInstance;
}

async function serve(request: CallsRequest): Promise<CallsReply> {
  if (request.fault !== undefined) {
    fault = request.fault;
    failures = 0;
    sites = request.records ? new Set() : null;
  }
  for (let ms = 0; ms < (request.seconds ?? 0) * 1000 && !isSpent(); ms += TICK_MS)
    await skipTick();
  return { sites: [...(sites ?? [])], failures };
}

const { context } = await startRouter();
for (const [name, member] of Object.entries(context.hostDeps)) {
  if (!(member instanceof Object) || NOT_HOST_CALLS.includes(name)) continue;
  for (const method of listProperties(member)) wrapMethod(member, name, method);
}
for (const method of FILE_FUNCTIONS) wrapMethod(fs, 'fs', method);
for (const method of ASYNC_FILE_FUNCTIONS) wrapMethod(fs.promises, 'fs', method);
syncBuiltinESMExports();

createServer((socket) => {
  socket.once('data', async (data) => {
    socket.end(JSON.stringify(await serve(JSON.parse(`${data}`) as CallsRequest)));
  });
}).listen(process.env['CALLS_SOCKET']);
