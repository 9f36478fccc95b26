// The sign-in form. The server exchanges the token for a cookie that scripts cannot read.

import { Component, h } from "../lib/preact.js";
import { HTTPError, getSession, signIn } from "./api.js";
import { capitalize } from "./format.js";
import { banner, prose } from "./ui.js";

/** @type {Record<string, string>} */
const WITHOUT_TOKEN = {
  proxy: "This api-server admits viewers through an authenticating proxy. Open the proxy's address, or " +
    "reload this page if the session has ended.",
  none: "This api-server admits no viewers. Set `viewer.token_file` in its configuration.",
};

/** @typedef {{method: string, done: () => void}} Props */
/** @typedef {{error?: string}} State */

/** @extends {Component<Props, State>} */
export class SignIn extends Component {
  /** @param {Event} event */
  submit = async (event) => {
    event.preventDefault();
    const token = new FormData(/** @type {HTMLFormElement} */ (event.currentTarget)).get("token");
    try {
      await signIn(String(token).trim());
      if (!(await getSession()).signedIn) throw new Error("the browser did not keep the session cookie");
      this.props.done();
    } catch (error) {
      const rejected = error instanceof HTTPError && error.status === 401;
      const message = error instanceof Error ? error.message : String(error);
      this.setState({ error: rejected ? "this is not the viewer token" : `cannot sign in: ${message}` });
    }
  };

  /** @override */
  componentDidMount() {
    document.getElementById("token")?.focus();
  }

  /** @override */
  render() {
    const explanation = WITHOUT_TOKEN[this.props.method];
    return h("form", { class: "card sign-in", onSubmit: this.submit },
      h("img", { src: "logo.svg", alt: "" }),
      h("h1", null, "Sign in to Ferryman"),
      explanation ? h("p", null, prose(explanation)) : [
        h("p", null, "The dashboard is read-only. Ask the api-server's operator for the viewer token."),
        h("label", { for: "token" }, "Viewer token"),
        h("input", { id: "token", name: "token", type: "password", required: true, autocomplete: "current-password" }),
        h("div", { role: "alert" }, this.state.error && banner("bad", capitalize(this.state.error))),
        h("button", { class: "primary" }, "Sign in"),
      ]);
  }
}
