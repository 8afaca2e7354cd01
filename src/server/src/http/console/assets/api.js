// Requests to the node that served the page, with the user's login.

const LOGIN = "steadfast.authorization";
/** Longer than the server's own deadlines, whose errors say more. */
const TIMEOUT_MS = 8000;

/** A failed request, with the fields of its problem. Its `status` is 0 if there was no response. */
export class ApiError extends Error {
  constructor({ status, code, detail, hint, outcome }) {
    super(detail);
    Object.assign(this, { status, code, hint, outcome });
  }
}

/** The `Authorization` header. It lasts as long as the tab, and no other site can make the browser send it. */
export const login = {
  get: () => sessionStorage.getItem(LOGIN),
  set: (header) => sessionStorage.setItem(LOGIN, header),
  clear: () => sessionStorage.removeItem(LOGIN),
};

const noAnswer = (error) =>
  new ApiError({
    status: 0,
    code: "no-answer",
    outcome: "unknown",
    detail: `${location.host} ${error.name === "TimeoutError" ? "did not answer in time" : "cannot be reached"}`,
  });

/** Returns a response whose body is still to be read, or throws an ApiError. Query values of null are left out. */
export async function open(path, { method = "GET", query = {}, headers = {}, body, signal } = {}) {
  // Relative, so that the console also works under a proxy's path prefix.
  const url = new URL(`..${path}`, location.href);
  for (const [name, value] of Object.entries(query))
    if (value !== null && value !== undefined) url.searchParams.set(name, value);
  const authorization = login.get();
  if (authorization) headers = { authorization, ...headers };
  signal ??= AbortSignal.timeout(TIMEOUT_MS);
  const response = await fetch(url, { method, headers, body, signal, credentials: "omit", cache: "no-store" }).catch(
    (error) => {
      throw noAnswer(error);
    },
  );
  if (response.ok) return response;
  if (response.status === 401) dispatchEvent(new Event("unauthorized"));
  // A proxy's error, or that of a HEAD, has no problem in its body.
  const problem = await response.json().catch(() => ({}));
  const { status } = response;
  // A proxy may have passed the request on before it failed.
  const outcome = 500 <= status ? "unknown" : "not_applied";
  throw new ApiError({ detail: `the response was HTTP ${status}`, outcome, ...problem, status });
}

/** Returns the headers and the whole body, as `read` makes it of the response. */
export async function request(path, options, read = (response) => response.json()) {
  const response = await open(path, options);
  const body = await read(response).catch((error) => {
    throw noAnswer(error);
  });
  return { headers: response.headers, body };
}

export const get = async (path, query, signal) => (await request(path, { query, signal })).body;
