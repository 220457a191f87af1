/** Size limits and timeouts shared by the router's API and its clients. */

/** Maximum size of a request body. */
export const MAX_BODY_BYTES = 256 * 1024;
/** Maximum number of addresses in one `attach`, `detach`, `expose` or `hide` request. */
export const MAX_ADDRESSES_PER_REQUEST = 64;
/** Maximum number of DNS names in one `attach` request. */
export const MAX_DNS_NAMES_PER_REQUEST = 64;
/** Maximum number of peers in one `connect` or `forget` request. */
export const MAX_PEERS_PER_REQUEST = 1000;
/** Maximum length of a workload reference (a namespace, path, PID or container). */
export const MAX_ATTACH_TARGET_LENGTH = 4096;
/**
 * Maximum number of API requests on one listening socket that may be blocked waiting for an IP
 * address. The value is below the socket's connection limit (lib/core/io/http-listener.ts), so that
 * connections remain available for status requests.
 */
export const MAX_WAITING_API_REQUESTS = 192;

/** Maximum size of a response. This is enough for the report of a network with 1,000 peers. */
export const MAX_API_RESPONSE_BYTES = 512 * 1024 * 1024;
export const API_CONNECT_TIMEOUT_MS = 3_000;
/** Timeout for requests that the router serves from memory. */
export const API_RESPONSE_TIMEOUT_MS = 10_000;
/** Timeout for requests that resolve names, query peers or reconfigure host interfaces. */
export const API_WRITE_REQUEST_TIMEOUT_MS = 60_000;
/** Timeout for CNI requests. Container runtimes give up on a plugin after two to four minutes. */
export const CNI_TIMEOUT_MS = 100_000;
/**
 * How long a CNI ADD for a Kubernetes pod waits for the router to become available. Together with
 * CNI_TIMEOUT_MS, this is less than the four minutes that the kubelet allows for a pod sandbox.
 */
export const CNI_ROUTER_WAIT_MS = 120_000;
/**
 * How long a CNI ADD waits for a router that is not running, once the node has been set up. This
 * covers a take-over or a restart after a crash.
 */
export const CNI_ROUTER_RESTART_WAIT_MS = 3_000;

/**
 * How long the response to `GET /metrics` is cached. Building it takes tens of milliseconds, and
 * any client that can reach the node may request it, including a pod.
 */
export const METRICS_CACHE_TTL_MS = 1000;
