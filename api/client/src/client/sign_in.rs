//! Single sign-on, which needs no credentials.

use muster_proto::v1::sign_in_client::SignInClient;

use super::*;

impl Client {
    fn sign_in_service(&self) -> (String, SignInClient<Connection>) {
        let (address, connection) = self.channel.current();
        (address, SignInClient::new(connection))
    }

    /// Returns the URL at which a person signs in. It is empty if the cluster has no provider.
    ///
    /// # Errors
    /// If the call fails, or the provider cannot be used.
    pub async fn begin_login(
        &self,
        request: api::BeginLoginRequest,
    ) -> Result<api::BeginLoginReply, Error> {
        call!(self, sign_in_service, begin_login, request)
    }

    /// Returns the token of a sign-in.
    ///
    /// # Errors
    /// If the call fails. With a wrong code, [`Error::is_not_found`] is true.
    pub async fn finish_login(
        &self,
        request: api::FinishLoginRequest,
    ) -> Result<api::FinishLoginReply, Error> {
        call!(self, sign_in_service, finish_login, request)
    }
}
