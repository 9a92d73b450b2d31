//! Accepts the forms of a request that [`crate::api::long_urls`] describes.
//!
//! Invariant: the method is replaced before routing, so a request needs the role of the method that
//! it stands for, and is audited as that method. Its body is read only after it is authorized.

use std::borrow::Cow;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{Extensions, Method, Uri};

use super::problem::Problem;
use super::request::{check_content_type, read_body};
use crate::api::long_urls::{FORM_TYPE, METHOD_HEADER, NAME_PARAMETER, NAME_SEGMENT, PLACEHOLDER};

/// The maximum size of a query in a body, which is enough for two escaped names and a cursor.
const QUERY_BYTES_MAX: usize = 512 * 1024;

/// Marks a request whose body continues its query, and has yet to be read.
#[derive(Clone, Copy, Debug)]
struct QueryInBody;

/// The query of the URL, followed by that of the body.
#[derive(Clone, Debug)]
struct FullQuery(String);

/// Gives a `POST` the method in its [`METHOD_HEADER`].
pub(super) async fn override_method(mut request: Request) -> Result<Request, Problem> {
    let Some(wanted) = request.headers().get(METHOD_HEADER) else {
        return Ok(request);
    };
    let is_allowed = request.method() == Method::POST && request.uri().path().starts_with("/api/");
    *request.method_mut() = match wanted.as_bytes() {
        b"GET" if is_allowed => Method::GET,
        b"DELETE" if is_allowed => Method::DELETE,
        _ => {
            return Err(Problem::bad_request(
                "invalid X-HTTP-Method-Override: expected GET or DELETE, in a POST request below /api",
            ));
        }
    };
    request.extensions_mut().insert(QueryInBody);
    Ok(request)
}

/// Reads the query from the body, if the method was overridden.
pub(super) async fn read_query(request: &mut Request) -> Result<(), Problem> {
    if request.extensions_mut().remove::<QueryInBody>().is_none() {
        return Ok(());
    }
    check_content_type(request.headers(), FORM_TYPE)?;
    let body = std::mem::replace(request.body_mut(), Body::empty());
    let body = read_body(body, QUERY_BYTES_MAX).await?;
    let body = str::from_utf8(&body)
        .map_err(|error| Problem::bad_request(format!("invalid query in the body: {error}")))?;
    let query = match request.uri().query() {
        Some(start) => format!("{start}&{body}"),
        None => body.to_owned(),
    };
    request.extensions_mut().insert(FullQuery(query));
    Ok(())
}

/// Returns the whole query of a request, still escaped.
pub(super) fn query<'a>(uri: &'a Uri, extensions: &'a Extensions) -> Option<&'a str> {
    match extensions.get::<FullQuery>() {
        Some(FullQuery(query)) => Some(query),
        None => uri.query(),
    }
}

/// Splits the query into the parameter that replaces a placeholder in the path, and the rest.
pub(super) fn split_name<'a>(uri: &'a Uri, extensions: &'a Extensions) -> (String, Cow<'a, str>) {
    let query = query(uri, extensions).unwrap_or_default();
    if uri.path().split('/').nth(NAME_SEGMENT) != Some(PLACEHOLDER) {
        return (String::new(), query.into());
    }
    let is_name = |parameter: &&str| parameter.split('=').next() == Some(NAME_PARAMETER);
    let (name, rest): (Vec<&str>, Vec<&str>) = query.split('&').partition(is_name);
    (name.join("&"), rest.join("&").into())
}
