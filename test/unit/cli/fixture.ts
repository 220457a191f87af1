/** Runs the command line against a real API server over a fake router, or against no router. */
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { TestContext } from 'node:test';
import type { FaultCode } from '../../../api/faults.js';
import { httpTransport } from '../../../api/io/http-transport.js';
import type { NetworkSecrets } from '../../../api/join-exchange.js';
import type {
  HostActions,
  HostSources,
  Launched,
  LaunchRequest,
} from '../../../cli/host-actions.js';
import { run } from '../../../cli/run.js';
import { silentLogger } from '../../../core/log.js';
import { ApiCounters } from '../../../router/http/counters.js';
import { ApiServer } from '../../../router/http/server.js';
import { FakeRouter } from '../../support/fakes/router.js';

export interface Outcome {
  readonly code: number;
  readonly stdout: string;
  readonly stderr: string;
}

/** Time passes only when somebody sleeps; nothing is started. */
export class FakeHost implements HostActions {
  isRoot = true;
  isTerminal = false;
  isInstalled = true;
  readonly version = '3.0.0';
  launches: LaunchRequest[] = [];
  check = { exitCode: 0, stderr: '' };
  launched: Launched = { pid: 42, exited: () => null };
  /** Called at each sleep, to let something happen meanwhile. */
  onSleep: () => void | Promise<void> = () => {};
  alive = false;
  router = true;
  killed: number[] = [];
  problems: string[] = [];
  cleanUps = 0;
  #now = 0;

  installed: string[] = [];

  installCniPlugin(folder: string | null, { hairpin }: { readonly hairpin: boolean }) {
    this.installed.push(`${folder ?? 'usual folder'} hairpin=${hairpin}`);
    return ['Installed.'];
  }

  /** Of the Docker engine. */

  leftovers: readonly string[] = ['interfaces: weave', 'interfaces: vethwe-tap'];

  findLeftovers() {
    return this.leftovers;
  }

  unmet: string | null = null;

  unmetRequirement() {
    return this.unmet;
  }

  checkOptions() {
    return { stdout: '', ...this.check };
  }

  launch(request: LaunchRequest) {
    this.launches.push(request);
    return this.launched;
  }

  forgotten = 0;

  /** Path of the network password. */
  password: string | null = null;

  forgetLaunch() {
    this.forgotten += 1;
    return this.password;
  }

  isAlive() {
    return this.alive;
  }

  isRouter() {
    return this.router;
  }

  kill(pid: number) {
    this.killed.push(pid);
  }

  removeFiles(dbPrefix: string) {
    return this.problems.map((problem) => `${dbPrefix}: ${problem}`);
  }

  cleanUp() {
    this.cleanUps += 1;
    return this.problems;
  }

  lookedUp: string[] = [];

  async lookUp(name: string, server: string) {
    this.lookedUp.push(`${name} at ${server}`);
    return ['10.32.0.1', 'fd00::1'];
  }

  ownAddress() {
    return '192.0.2.1';
  }

  /** Names that programs of the host find. */
  readonly resolved = new Map<string, string>();

  async resolve(name: string) {
    return this.resolved.get(name) ?? null;
  }

  addressOn(name: string) {
    return { docker0: '172.17.0.1', mybr0: '172.18.0.1' }[name] ?? null;
  }

  /** What the other router hands over; an error: it refuses. */
  secrets: NetworkSecrets | Error = {
    password: 'sesame',
    options: { 'ipalloc-range': '10.5.0.0/16' },
  };
  asked: string[] = [];
  /** On standard input, or in the file of that name. */
  tokens: Record<string, string> = {};

  async readToken(file: string | null) {
    return this.tokens[file ?? 'stdin'] ?? '';
  }

  async askToJoin(peer: string, token: string) {
    this.asked.push(`${peer} ${token}`);
    if (this.secrets instanceof Error) throw this.secrets;
    return this.secrets;
  }

  saved: string[] = [];

  savePassword(password: string, path: string) {
    this.saved.push(`${password} in ${path}`);
  }

  /** null: nobody is there. */
  consent: boolean | null = null;
  questions: string[] = [];

  async confirm(question: string) {
    this.questions.push(question);
    return this.consent;
  }

  examine: HostSources = {
    hasTun: () => true,
    lastFault: () => null,
    bridge: () => ({ exists: true, isUp: true, mtu: 1376 }),
    isMeshPortInUse: () => false,
    forwardingSwitch: () => null,
    hasDefaultRoute: () => true,
    hasStrictRoutes: () => false,
    servedPorts: () => [],
    hasUfw: () => false,
  };

  answer: FaultCode | null = null;

  async callPeer() {
    return this.answer;
  }

  /** What /etc/hosts of the container `c1` says. */
  hosts = '127.0.0.1\tlocalhost\n172.17.0.2\tc1\n';

  async containerHosts(container: string) {
    if (container !== 'c1') return null;
    const change = (edit: (text: string) => string): void => {
      this.hosts = edit(this.hosts);
    };
    return { names: ['c1.weave.local', 'c1'], change };
  }

  collected: [title: string, content: string][] = [['a file', 'content']];

  collect() {
    return this.collected;
  }

  reports: string[] = [];

  saveReport(text: string, file: string | null) {
    this.reports.push(text);
    return file ?? '/here/report.txt';
  }

  rows: number | null = null;

  terminalRows() {
    return this.rows;
  }

  async sleep(ms: number) {
    this.#now += ms;
    await this.onSleep();
  }

  /** What waits to be done later, for a test to do. */
  later: (() => void)[] = [];

  after(_ms: number, work: () => void) {
    this.later.push(work);
    return () => {
      this.later = this.later.filter((other) => other !== work);
    };
  }

  nowMs() {
    return this.#now;
  }
}

export interface Fixture {
  readonly control: FakeRouter;
  readonly host: FakeHost;
  startRouter(): Promise<void>;
  stopRouter(): Promise<void>;
  weave(words: readonly string[], env?: Record<string, string>): Promise<Outcome>;
}

/** @param running start the router at once. */
export async function fixture(t: TestContext, running = true): Promise<Fixture> {
  const folder = mkdtempSync(join(tmpdir(), 'weave-cli-'));
  const path = join(folder, 'weave.sock');
  const control = new FakeRouter();
  const host = new FakeHost();
  const options = { http: null, status: null, metrics: null, socketPath: path };
  const modules = { counters: new ApiCounters(), callerOf: null, log: silentLogger };
  let server: ApiServer | null = null;
  const made: Fixture = {
    control,
    host,
    startRouter: async () => {
      server = new ApiServer(options, { ...modules, routes: control.routes() });
      await server.start();
    },
    stopRouter: async () => {
      await server?.close();
      server = null;
    },
    weave: async (words, env = {}) => {
      let stdout = '';
      let stderr = '';
      const code = await run(words, {
        connect: () => httpTransport([{ kind: 'unix', path }]),
        host,
        env,
        stdout: (text) => {
          stdout += text;
        },
        stderr: (text) => {
          stderr += text;
        },
      });
      return { code, stdout, stderr: stderr.replaceAll(path, 'SOCKET') };
    },
  };
  t.after(async () => {
    await made.stopRouter();
    rmSync(folder, { recursive: true });
  });
  if (running) await made.startRouter();
  return made;
}

/** The fake router's report, with the process id that launch looks for. */
export function withPid<T extends { reporter: { base: object } }>(control: T, pid: number): void {
  control.reporter.base = {
    ...control.reporter.base,
    WeaveNet: {
      Warnings: [],
      Connections: [],
      Counters: {},
      ApiRejections: {},
      DataPlane: null,
      Process: { Pid: pid },
    },
  };
}
