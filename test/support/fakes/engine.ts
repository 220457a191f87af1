/**
 * Fake Docker Engine API on a Unix socket. It implements only the endpoints that the router uses.
 */
import { createServer, type Server, type ServerResponse } from 'node:http';

/** The ID of the only image. */
export const FAKE_IMAGE_ID = `sha256:${'f'.repeat(64)}`;

export interface FakeContainer {
  readonly id: string;
  readonly name: string;
  /** PID of the container's main process, or 0 if it is not running. */
  pid: number;
  /** The result of the health check. Absent if the container has none. */
  health?: 'starting' | 'healthy' | 'unhealthy';
  readonly hostname?: string;
  readonly domainname?: string;
  readonly labels?: Readonly<Record<string, string>>;
  /** The container's `--link` aliases, in the format of the container list. */
  readonly links?: readonly string[];
}

export class FakeEngine {
  readonly containers: FakeContainer[] = [];
  /** The labels of the image. Unlike a real engine, this one does not add them to containers. */
  imageLabels: Readonly<Record<string, string>> = {};
  /** If set, every request fails with this HTTP status. */
  failure: number | null = null;
  readonly #server: Server;
  readonly #streams = new Set<ServerResponse>();

  private constructor() {
    this.#server = createServer((request, response) =>
      this.#handleRequest(request.url ?? '', response),
    );
  }

  static async start(socketPath: string): Promise<FakeEngine> {
    const engine = new FakeEngine();
    await new Promise<void>((resolve) => engine.#server.listen(socketPath, () => resolve()));
    return engine;
  }

  /** Marks the container as exited and sends a `die` event to subscribers. */
  die(container: FakeContainer): void {
    container.pid = 0;
    this.#emit('die', container);
  }

  setHealth(container: FakeContainer, health: 'healthy' | 'unhealthy'): void {
    container.health = health;
    this.#emit(`health_status: ${health}`, container);
  }

  /**
   * Closes all event streams, as an engine restart would. Events are lost until clients reconnect.
   */
  dropStreams(): void {
    for (const stream of this.#streams) stream.destroy();
    this.#streams.clear();
  }

  close(): void {
    this.#server.close();
    this.#server.closeAllConnections();
  }

  #emit(action: string, { id }: FakeContainer): void {
    const event = { Type: 'container', Action: action, Actor: { ID: id } };
    for (const stream of this.#streams) stream.write(`${JSON.stringify(event)}\n`);
  }

  #handleRequest(url: string, response: ServerResponse): void {
    if (this.failure !== null) {
      response.writeHead(this.failure).end('{"message":"as the test has it"}');
      return;
    }
    if (url.startsWith('/events')) {
      this.#streams.add(response);
      response.on('close', () => this.#streams.delete(response));
      response.flushHeaders();
      return;
    }
    if (url.startsWith('/containers/json')) {
      const wanted = this.containers.filter(({ pid }) => pid > 0 || url.includes('all=true'));
      const listed = wanted.map(({ id, name, pid, links = [] }) => ({
        Id: id,
        Names: [...links, `/${name}`],
        State: pid > 0 ? 'running' : 'exited',
      }));
      response.end(JSON.stringify(listed));
      return;
    }
    if (decodeURIComponent(url) === `/images/${FAKE_IMAGE_ID}/json`) {
      response.end(JSON.stringify({ Config: { Labels: this.imageLabels } }));
      return;
    }
    const asked = /^\/containers\/([^/]+)\/json/.exec(url)?.[1] ?? '';
    const found = this.containers.find(({ id, name }) => name === asked || id.startsWith(asked));
    if (asked === '' || found === undefined) {
      response.writeHead(404).end('{"message":"No such container"}');
      return;
    }
    const { id, name, pid, hostname = id.slice(0, 12), domainname = '', labels = {} } = found;
    response.end(
      JSON.stringify({
        Id: id,
        Name: `/${name}`,
        Image: FAKE_IMAGE_ID,
        State: { Running: pid > 0, Pid: pid, Health: found.health && { Status: found.health } },
        Config: { Hostname: hostname, Domainname: domainname, Labels: labels },
      }),
    );
  }
}
