// Finds out who the user is, and asks for a token or a password if the cluster requires one.

import { get, login, request } from "./api.js";
import { fromText } from "./bytes.js";
import { h, patch } from "./dom.js";
import { POLL_MS } from "./feed.js";
import { errorText, field, note } from "./widgets.js";

const showCard = (...content) =>
  document.body.replaceChildren(
    h("main.login", h("h1.brand", h("img", { src: "icon.svg", alt: "" }), "steadfast"), ...content),
  );

/** Returns the answer of `/v1/whoami`, once there is one. */
export async function logIn() {
  for (;;) {
    try {
      return await get("/v1/whoami");
    } catch (error) {
      if (error.status === 401) break;
      showCard(note("bad", errorText(error), "Trying again\u2026"));
      await new Promise((resolve) => setTimeout(resolve, POLL_MS));
    }
  }
  login.clear();
  return new Promise(showForm);
}

function showForm(resolve) {
  const user = h("input", { autocomplete: "username", autocapitalize: "off", spellcheck: "false" });
  const secret = h("input", { type: "password", autocomplete: "current-password", required: true });
  const [submit, failure] = [h("button.primary", "Log in"), h("div", { role: "alert" })];
  const onsubmit = async (event) => {
    event.preventDefault();
    const name = user.value.trim();
    const authorization = name
      ? `Basic ${btoa(fromText(`${name}:${secret.value}`))}`
      : `Bearer ${fromText(secret.value.trim())}`;
    submit.disabled = true;
    try {
      const { body: me } = await request("/v1/whoami", { headers: { authorization } });
      login.set(authorization);
      resolve(me);
    } catch (error) {
      // The hint of a 401 is about headers and curl.
      patch(failure, note("bad", errorText(error.status === 401 ? { message: error.message } : error)));
      submit.disabled = false;
      secret.select();
    }
  };
  showCard(
    h("p.muted", "Log in with a token, or with a user name and its password."),
    h(
      "form",
      { onsubmit },
      field("User (not needed with a token)", user),
      field("Token or password", secret),
      failure,
      submit,
    ),
    !isSecureContext && note("warn", "This connection has no TLS, so others on the network can read what you send."),
  );
  secret.focus();
}
