/**
 * Reads the labels that Docker Compose and podman-compose put on containers.
 * Source: Compose Specification, "labels".
 */
import { MAX_LABEL_CHARS } from './domain-name.ts';

type Labels = Readonly<Record<string, string>>;

/** Marks a service whose replicas are meant to keep separate data, as in a database cluster. */
export const REPLICATED_LABEL = 'works.weave.replicated';

/** A container's place in its Compose project. */
export interface ComposeReplica {
  /** The project's name, as a DNS label. */
  readonly project: string;
  readonly service: string;
  /** The replica's number within its service, or null for a container of `docker compose run`. */
  readonly number: number | null;
}

/** Returns the project of a container as a DNS label, or null if it has none. */
export function parseComposeProject(labels: Labels): string | null {
  const name = labels['com.docker.compose.project'] ?? '';
  return name === '' ? null : toProjectLabel(name);
}

/** Returns the absolute paths of the files from which Compose created a container. */
export const parseComposeFiles = (labels: Labels): string[] =>
  labels['com.docker.compose.project.config_files']?.split(',') ?? [];

/** Returns a project's name as a DNS label. */
export function toProjectLabel(name: string): string {
  if (name.length <= MAX_LABEL_CHARS && /^[a-z0-9_]([a-z0-9_-]*[a-z0-9_])?$/.test(name))
    return name;
  // Compose accepts names that DNS does not, such as `shop-`. The checksum keeps them distinct.
  const readable = name.toLowerCase().replace(/[^a-z0-9_]/g, '');
  return `${readable.slice(0, 48) || 'project'}-${checksum(name)}`;
}

/**
 * Returns null if Compose did not create the container. To decide a container's identity, pass only
 * labels that did not come from its image (workloads/registry/container-inspector.ts).
 */
export function parseComposeReplica(labels: Labels): ComposeReplica | null {
  const project = parseComposeProject(labels);
  const service = labels['com.docker.compose.service'];
  const oneOff = labels['com.docker.compose.oneoff'];
  const number = labels['com.docker.compose.container-number'];
  // Compose also labels the images that it builds, and `docker run` copies an image's labels to the
  // container. Images have only the project and the service.
  if (project === null || service === undefined || (oneOff ?? number) === undefined) return null;
  const isOneOff = oneOff?.toLowerCase() === 'true';
  return { project, service, number: isOneOff ? null : Number.parseInt(number ?? '', 10) || 1 };
}

/** Returns the 32-bit FNV-1a hash of a string, in hexadecimal. */
function checksum(text: string): string {
  let hash = 0x811c9dc5;
  for (let at = 0; at < text.length; at++) hash = Math.imul(hash ^ text.charCodeAt(at), 0x01000193);
  return (hash >>> 0).toString(16);
}
