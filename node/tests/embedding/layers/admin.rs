//! The admin routes in a service's own router.

use axum::Router;
use rumour::Node;
use rumour::admin::{AdminRoutes, AdminTokens};

use super::client::send;

#[tokio::test]
async fn mounted_admin_routes_need_a_token_and_leave_other_paths_alone() {
    let (node, tokens) = (Node::local().await.unwrap(), AdminTokens::default());
    let admin = AdminRoutes::with_tokens(node.engine(), tokens.clone()).into_router();
    let app = Router::new().merge(AdminRoutes::monitoring(node.engine())).nest("/cache", admin);
    let status = async |line, token| send(&app, line, &[("authorization", token)]).await.status().as_u16();
    assert_eq!(status("GET /cache/api/v1/status", "").await, 401, "there are no tokens yet");
    tokens.set(&["all"], &["read"]);
    for (line, token, expected) in [
        ("GET /metrics", "", 200),
        ("GET /other", "", 404),
        ("GET /cache/index.html", "", 200),
        ("GET /cache/api/v1/overview", "Bearer read", 200),
        ("GET /cache/api/v1/conflicts", "Bearer read", 403),
        ("DELETE /cache/api/v1/locks", "Bearer read", 403),
    ] {
        assert_eq!(status(line, token).await, expected, "{line}");
    }
    assert_eq!(send(&app, "GET /cache", &[]).await.headers()["location"], "./cache/index.html");
}
