/** Sizes and times that the router's API and its clients agree on. */

/** Of a request's body. */
export const MAX_BODY_BYTES = 256 * 1024;
/** In one `attach`, `detach`, `expose` or `hide`. */
export const MAX_ADDRESSES_PER_REQUEST = 64;
/** In one `attach`. */
export const MAX_NAMES_PER_REQUEST = 64;
/** In one `connect` or `forget`. */
export const MAX_PEERS_PER_REQUEST = 1000;
/** Of what names a workload: a namespace, a path, a process or a container. */
export const MAX_TARGET_CHARS = 4096;
/** Requests of one listener that wait for an address at the same time. Below the connections that a
 * listener accepts (core/io/listen.ts), so that others can still ask what they wait for. */
export const MAX_WAITING_REQUESTS = 192;

/** The report of a thousand peers is smaller. */
export const MAX_ANSWER_BYTES = 512 * 1024 * 1024;
export const CONNECT_TIMEOUT_MS = 3_000;
/** For answers that the router gives from memory. */
export const ANSWER_TIMEOUT_MS = 10_000;
/** For requests that resolve names, ask peers or change interfaces of the host. */
export const CHANGE_TIMEOUT_MS = 60_000;
/** Container runtimes give up on a CNI plugin after two to four minutes. */
export const CNI_TIMEOUT_MS = 100_000;

/**
 * Metrics may be read by everybody who reaches the node, pods included. Making them takes some ten
 * milliseconds, so for so long all get the same.
 */
export const METRICS_VALID_MS = 1000;
