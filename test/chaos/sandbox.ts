/** Runs the shell commands and agents of one scenario in namespaces that have no other network. */

import { type ChildProcessByStdio, spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmdirSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join, resolve as resolvePath } from 'node:path';
import { createInterface } from 'node:readline';
import type { Readable, Writable } from 'node:stream';
import { setTimeout as delay } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import { stripVTControlCharacters } from 'node:util';
import { isolation } from '../runner/isolation.ts';
import '../support/bundles.ts';
import { buildTailscale } from '../support/lab/tailscale.ts';
import { run } from '../support/shell.ts';
import { COMPILE_CACHE } from '../support/tool-cache.ts';
import { projectRoot } from '../support/vectors.ts';
import { generousTimeoutMs } from '../support/wait.ts';
import type { AgentMethods } from './agent.ts';

const LAB_SCRIPT = join(projectRoot, 'test/chaos/lab.sh');
const AGENT = fileURLToPath(new URL('agent.ts', import.meta.url));
/** Longest time that a command may take on an idle machine, before the safety factor. */
const COMMAND_TIMEOUT_MS = 15_000;

type Child = ChildProcessByStdio<Writable, Readable, null>;

export interface CommandResult {
  /** The exit code, or null if the command timed out. */
  readonly code: number | null;
  /** Both stdout and stderr. */
  readonly output: string;
}

const plainText = (output: string): string =>
  stripVTControlCharacters(output).replaceAll('\r', '').trim();

/** The test's end of an agent (agent.ts). */
export class Agent {
  readonly #child: Child;
  readonly #pending = new Map<number, (response: unknown) => void>();
  #count = 0;
  #hasEnded = false;

  constructor(child: Child) {
    this.#child = child;
    child.stdin.on('error', () => {});
    createInterface(child.stdout)
      .on('line', (line) => {
        const [number, response] = JSON.parse(line) as [number, unknown];
        this.#pending.get(number)?.(response);
        this.#pending.delete(number);
      })
      .on('close', () => {
        this.#hasEnded = true;
        for (const resolve of this.#pending.values()) resolve(null);
      });
  }

  get hasEnded(): boolean {
    return this.#hasEnded;
  }

  /** Calls a method of the agent. Resolves with null if its machine is gone. */
  call<Method extends keyof AgentMethods>(
    method: Method,
    ...argument: Parameters<AgentMethods[Method]>
  ): Promise<Awaited<ReturnType<AgentMethods[Method]>> | null> {
    if (this.#hasEnded) return Promise.resolve(null);
    const number = ++this.#count;
    this.#child.stdin.write(`${JSON.stringify([number, method, ...argument])}\n`);
    return new Promise((resolve) => this.#pending.set(number, resolve as () => void));
  }
}

export class Sandbox {
  /** The directory that holds the hosts' disks. It is visible only inside the sandbox. */
  readonly directory = mkdtempSync(join(tmpdir(), 'chaos-'));
  readonly #holder: Child;
  readonly #isOwnCheckout: boolean;
  readonly #env: Record<string, string>;
  readonly #agents = new Map<string, Agent>();

  private constructor(checkout: string, tailscale: string) {
    this.#isOwnCheckout = resolvePath(checkout) === resolvePath(projectRoot);
    this.#env = {
      LAB: this.directory,
      CHECKOUT: checkout,
      NODE: process.execPath,
      NODE_COMPILE_CACHE: COMPILE_CACHE,
      TAILSCALE: tailscale,
    };
    // The namespaces end with `cat`, which exits when this process closes its input or dies.
    const [program = '', ...args] = [...isolation().prefix, 'sh', '-c', 'echo ready; exec cat'];
    this.#holder = spawn(program, args, { stdio: ['pipe', 'pipe', 'inherit'] });
  }

  /**
   * @param checkout The built clone whose router is tested.
   * @param hasNeighbours Whether to provide Tailscale, which the first use has to build.
   */
  static async create(checkout: string, hasNeighbours = false): Promise<Sandbox> {
    const tailscale = hasNeighbours ? buildTailscale() : '';
    if (tailscale === null) throw new Error('cannot build Tailscale, which needs Go');
    const sandbox = new Sandbox(checkout, tailscale);
    await once(sandbox.#holder.stdout, 'data');
    const { code, output } = await sandbox.run('set -e; create_lab');
    if (code === 0) return sandbox;
    await sandbox.close();
    throw new Error(`cannot create the lab: ${output}`);
  }

  get #enter(): string[] {
    const { pid } = this.#holder;
    const init = readFileSync(`/proc/${pid}/task/${pid}/children`, 'utf8').trim();
    return ['nsenter', '--target', init, '--mount', '--net', '--pid'];
  }

  /** Runs a line of shell with the functions of lab.sh. */
  async run(command: string): Promise<CommandResult> {
    const script = `. ${LAB_SCRIPT}; exec 2>&1; ${command}`;
    const options = { env: this.#env, timeoutMs: COMMAND_TIMEOUT_MS };
    // Without --norc, bash may read ~/.bashrc, because Node's pipes are sockets.
    const { code, stdout } = await run([...this.#enter, 'bash', '--norc', '-c', script], options);
    return { code, output: plainText(stdout) };
  }

  /**
   * Runs a read-only `weave` command inside a host's agent. The agent contains this clone's CLI, so
   * the CLI of another clone runs as a process.
   * @param command The arguments, separated by spaces.
   */
  async query(host: string, command: string, { isTerminal = false } = {}): Promise<CommandResult> {
    if (!this.#isOwnCheckout) {
      return await this.run(`${isTerminal ? 'on_terminal' : 'on'} ${host} weave ${command}`);
    }
    const result = await Promise.race([
      this.agent(host, `on ${host}`).call('weave', { args: command.split(' '), isTerminal }),
      delay(generousTimeoutMs(COMMAND_TIMEOUT_MS), null, { ref: false }),
    ]);
    if (result === null) return { code: null, output: `'weave ${command}' did not finish` };
    return { code: result.code, output: plainText(result.output) };
  }

  /** Runs a shell with the functions of lab.sh on this process's terminal. */
  runInteractiveShell(): void {
    const [program = '', ...args] = [...this.#enter, 'bash', '-c'];
    const script = `set -a; . ${LAB_SCRIPT}; set +a; exec bash --norc`;
    spawnSync(program, [...args, script], {
      stdio: 'inherit',
      env: { ...process.env, ...this.#env },
    });
  }

  /**
   * Returns the agent of a machine, and starts it if the machine is new or has restarted.
   * @param enter The start of a line of shell that runs its remaining words on the machine.
   */
  agent(id: string, enter: string, listenAddress = ''): Agent {
    const running = this.#agents.get(id);
    if (running !== undefined && !running.hasEnded) return running;
    const script = `. ${LAB_SCRIPT}; ${enter} ${process.execPath} ${AGENT} ${id} ${listenAddress}`;
    const [program = '', ...args] = [...this.#enter, 'bash', '--norc', '-c', script];
    const env = { ...process.env, ...this.#env };
    const agent = new Agent(spawn(program, args, { env, stdio: ['pipe', 'pipe', 'ignore'] }));
    this.#agents.set(id, agent);
    return agent;
  }

  get agents(): Agent[] {
    return [...this.#agents.values()];
  }

  async close(): Promise<void> {
    this.#holder.stdin.end();
    await once(this.#holder, 'exit');
    rmdirSync(this.directory);
  }
}
