/**
 * Test fixture that runs the CLI against a real API server backed by a fake router, or with no
 * router running.
 */

import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { TestContext } from 'node:test';
import { CliCommandError, EXIT_CODES } from '../../../cli/command-interface.ts';
import type {
  AcceptedJoin,
  HostActions,
  HostInspector,
  LaunchedRouter,
  LaunchRequest,
  RetiredPasswordFile,
} from '../../../cli/host-actions.ts';
import { runCli } from '../../../cli/run.ts';
import { createHttpTransport } from '../../../lib/api/io/http-transport.ts';
import type { JoinPath } from '../../../lib/api/join/join-endpoints.ts';
import type { RequestedSettings } from '../../../lib/api/settings-endpoint.ts';
import { silentLogger } from '../../../lib/core/log.ts';
import type { ConnectionError } from '../../../lib/health/connection-problems.ts';
import { ApiRejectionCounters } from '../../../router/http/rejection-counters.ts';
import { ApiServer } from '../../../router/http/server.ts';
import { FakeRouter, PLAIN_SETTINGS } from '../../support/fakes/router.ts';

interface CommandOutcome {
  readonly code: number;
  readonly stdout: string;
  readonly stderr: string;
}

/** A fake host that starts no processes. Its clock advances only when `sleep` is called. */
export class FakeHost implements HostActions {
  isRoot = true;
  isTerminal = false;
  isPackaged = true;
  readonly version = '3.0.0';
  launches: LaunchRequest[] = [];
  /** An argument that `describeLaunch` refuses. */
  invalidArgument = '';
  launched: LaunchedRouter = { pid: 42, logTailIfExited: () => null };
  /** Called on every sleep, so that a test can change state while the command waits. */
  onSleep: () => void | Promise<void> = () => {};
  alive = false;
  router = true;
  killed: number[] = [];
  problems: string[] = [];
  cleanUps = 0;
  #now = 0;

  installed: string[] = [];

  async installCniPlugin(folder: string | null, { hairpin }: { readonly hairpin: boolean }) {
    this.installed.push(`${folder ?? 'usual folder'} hairpin=${hairpin}`);
    return { changed: true, notes: ['Installed.'] };
  }

  /** Resources left behind by a previous router. */

  leftovers: readonly string[] = ['interfaces: weave', 'interfaces: vethwe-tap'];

  findLeftovers() {
    return this.leftovers;
  }

  hasStateOfOnlyAdmin() {
    return this.requested.isOnlyAdmin;
  }

  unmet: string | null = null;

  unmetRequirement() {
    return this.unmet;
  }

  readRouterHelp() {
    return '';
  }

  /** What `describeLaunch` returns for any valid request. */
  requested: RequestedSettings = {
    ...PLAIN_SETTINGS,
    warnings: [],
    overrideWarnings: [],
    givenPeers: [],
    inheritedSettings: [],
    configFile: { path: '/etc/weave/weave.yaml', text: '' },
    givenOptions: [],
    peers: [],
    name: '82:00:00:00:00:01',
    isNameConfigured: false,
    hasRunBefore: false,
    isOnlyAdmin: false,
    nickname: 'host1',
    dbPrefix: '/var/lib/weave/weave',
  };

  describeLaunch({ options }: LaunchRequest) {
    if (options.includes(this.invalidArgument))
      throw new CliCommandError(`${this.invalidArgument}: invalid`, EXIT_CODES.badInput);
    return this.requested;
  }

  savedLaunches: LaunchRequest[] = [];

  saveLaunchSettings(request: LaunchRequest) {
    this.savedLaunches.push(request);
    return { changed: false, notes: [] };
  }

  isLoggingTo() {
    return false;
  }

  withLaunchLock<T>(work: () => Promise<T>) {
    return work();
  }

  launch(request: LaunchRequest) {
    this.launches.push(request);
    return this.launched;
  }

  forgotten = 0;

  passwordFiles: RetiredPasswordFile[] = [];

  retirePasswordFiles() {
    return this.passwordFiles;
  }

  removeLaunchSettings() {
    this.forgotten += 1;
    return false;
  }

  isProcessAlive() {
    return this.alive;
  }

  isRouterProcess() {
    return this.router;
  }

  killProcess(pid: number) {
    this.killed.push(pid);
  }

  removeStateFiles(dbPrefix: string) {
    return this.problems.map((problem) => `${dbPrefix}: ${problem}`);
  }

  removeLeftovers() {
    this.cleanUps += 1;
    return this.problems;
  }

  lookedUp: string[] = [];

  async queryDnsServer(name: string, server: string) {
    this.lookedUp.push(`${name} at ${server}`);
    return ['10.32.0.1', 'fd00::1'];
  }

  underlayAddresses() {
    return ['192.0.2.1'];
  }

  /** Hostnames that the system resolver can resolve, mapped to their addresses. */
  readonly resolved = new Map<string, string>();

  async resolveIpv4(name: string) {
    return this.resolved.get(name) ?? null;
  }

  async resolveAllAddresses(name: string) {
    return [this.resolved.get(name) ?? []].flat();
  }

  interfaceAddress(name: string) {
    return { docker0: '172.17.0.1', mybr0: '172.18.0.1' }[name] ?? null;
  }

  /** The remote router's reply to a join request, or the error if it refuses. */
  joinReply: Omit<AcceptedJoin, 'peer' | 'save'> | Error = {
    role: 'admin',
    newName: null,
    options: { 'ipalloc-range': '10.5.0.0/16' },
  };
  asked: string[] = [];
  /** Join tokens by file name. The key `stdin` stands for standard input. */
  tokens: Record<string, string> = {};

  async readJoinToken(file: string | null) {
    return this.tokens[file ?? 'stdin'] ?? '';
  }

  /** Text files by name. The key `stdin` stands for standard input. */
  files: Record<string, string> = {};

  async readText(file: string | null) {
    const text = this.files[file ?? 'stdin'];
    if (text === undefined) throw new Error('no such file');
    return text;
  }

  async askToJoin(path: JoinPath, token: string): Promise<AcceptedJoin> {
    const peer = 'port' in path ? null : (path[0] ?? '');
    this.asked.push(`${peer} ${token}`);
    if (this.joinReply instanceof Error) throw this.joinReply;
    const { role } = this.joinReply;
    return {
      ...this.joinReply,
      peer,
      save: (path: string) => void this.saved.push(`${role} in ${path}`),
    };
  }

  saved: string[] = [];

  /** The user's reply to confirmation prompts, or null if there is no interactive terminal. */
  consent: boolean | null = null;
  questions: string[] = [];

  async confirm(question: string) {
    this.questions.push(question);
    return this.consent;
  }

  inspector: HostInspector = {
    hasTun: () => true,
    lastExitReason: () => null,
    configErrors: async () => null,
    bridge: () => ({ exists: true, isUp: true, mtu: 1376 }),
    configuredPort: () => 6783,
    isPortInUse: () => false,
    disabledForwardingSysctl: () => null,
    hasDefaultRoute: () => true,
    underlayCidr: () => null,
    hasStrictRpFilter: () => false,
    listeningPorts: () => [],
    hasUfw: () => false,
    usesSystemdResolved: () => true,
  };

  answer: ConnectionError | null = null;

  async probePeer() {
    return this.answer;
  }

  /** Contents of /etc/hosts in the container `c1`. */
  hosts = '127.0.0.1\tlocalhost\n172.17.0.2\tc1\n';

  async findContainerHostsFile(container: string) {
    if (container !== 'c1') return null;
    const change = (edit: (text: string) => string): boolean => {
      const before = this.hosts;
      this.hosts = edit(before);
      return this.hosts !== before;
    };
    return { hostnames: ['c1.weave.local', 'c1'], editContent: change };
  }

  collected: [title: string, content: string][] = [['a file', 'content']];

  collectDiagnostics() {
    return this.collected;
  }

  reports: string[] = [];

  saveBugReport(text: string, file: string | null) {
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

  /** Callbacks scheduled with `after`. Tests run them manually. */
  later: (() => void)[] = [];

  runAfter(_ms: number, work: () => void) {
    this.later.push(work);
    return () => {
      this.later = this.later.filter((other) => other !== work);
    };
  }

  nowMs() {
    return this.#now;
  }
}

export interface CliFixture {
  readonly control: FakeRouter;
  readonly host: FakeHost;
  startRouter(): Promise<void>;
  stopRouter(): Promise<void>;
  weave(words: readonly string[], env?: Record<string, string>): Promise<CommandOutcome>;
}

/** Creates a CLI fixture. The API server starts immediately unless `running` is false. */
export async function fixture(t: TestContext, running = true): Promise<CliFixture> {
  const folder = mkdtempSync(join(tmpdir(), 'weave-cli-'));
  const path = join(folder, 'weave.sock');
  const control = new FakeRouter();
  const host = new FakeHost();
  const options = { http: null, status: null, metrics: null, socketPath: path };
  const deps = { counters: new ApiRejectionCounters(), lookUpClientUid: null, log: silentLogger };
  let server: ApiServer | null = null;
  const made: CliFixture = {
    control,
    host,
    startRouter: async () => {
      server = new ApiServer(options, { ...deps, routes: control.routes() });
      await server.start();
    },
    stopRouter: async () => {
      await server?.close();
      server = null;
    },
    weave: async (words, env = {}) => {
      let stdout = '';
      let stderr = '';
      const code = await runCli(words, {
        connect: () => createHttpTransport([{ kind: 'unix', path }]),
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

/** Sets the process ID in the fake router's report, which `weave launch` checks. */
export function setRouterPid<T extends { reporter: { base: object } }>(
  control: T,
  pid: number,
): void {
  control.reporter.base = {
    ...control.reporter.base,
    WeaveNet: {
      connections: [],
      counters: {},
      apiRejections: {},
      dataPlane: null,
      pid,
    },
  };
}
