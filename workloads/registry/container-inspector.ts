/**
 * Queries container engines for the properties from which a container's DNS name is derived.
 * Source: Docker Engine API, "Inspect a container".
 */
import * as z from 'zod';
import type { ContainerInfo } from '../../core/container-types.js';
import { getContainerEngineJson } from './container-engine-api.js';
import { isContainerEngineAvailable } from './engine-availability.js';

const inspection = z.object({
  Id: z.string(),
  Name: z.string().default(''),
  State: z.object({ Running: z.boolean().default(false) }),
  Config: z.object({
    Hostname: z.string().default(''),
    Domainname: z.string().default(''),
    Labels: z.record(z.string(), z.string()).nullish(),
  }),
});

/**
 * Inspects a container by ID, ID prefix or name. Returns null if no running engine knows it.
 * @throws {WeaveError} `container-engine-failed` if a request fails.
 */
export async function inspectContainer(
  sockets: readonly string[],
  target: string,
): Promise<ContainerInfo | null> {
  for (const socketPath of sockets.filter((path) => isContainerEngineAvailable(path))) {
    const response = await getContainerEngineJson(
      socketPath,
      `/containers/${encodeURIComponent(target)}/json`,
    );
    const parsed = inspection.safeParse(response);
    if (!parsed.success) continue;
    const { Id, Name, State, Config } = parsed.data;
    return {
      id: Id,
      isRunning: State.Running,
      name: Name.replace(/^\//, ''),
      hostname: Config.Hostname,
      domainname: Config.Domainname,
      labels: Config.Labels ?? {},
    };
  }
  return null;
}
