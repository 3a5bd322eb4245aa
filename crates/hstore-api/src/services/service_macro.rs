//! The macro that implements a generated gRPC trait.

/// Does what `#[tonic::async_trait]` does, but compiles several times faster.
///
/// The methods of such a trait have lifetime bounds, under which rustc does not cache its proofs
/// that a type is `Send`. It would inspect all of the node's types again for each value that a
/// handler holds. The handler is therefore boxed in a method that has no bounds.
///
/// Without the attribute `#[service]`, rustfmt would parse `impl` as a type and skip the handlers.
macro_rules! implement {
    (
        #[service]
        impl $($trait:ident)::+ for $service:ty {
            $(type $stream:ident = $stream_type:ty;)*
            $(
                $(#[doc = $doc:literal])*
                async fn $method:ident(&$self:ident, $request:ident: $input:ty $(,)?) -> $output:ty
                $body:block
            )*
        }
    ) => {
        implement!(@expand ($($trait)::+) $service { $($stream = $stream_type;)* }
            $($method($self, $request: $input) -> $output $body)*);
    };
    (
        @expand ($trait:path) $service:ty { $($stream:ident = $stream_type:ty;)* }
        $($method:ident($self:ident, $request:ident: $input:ty) -> $output:ty $body:block)*
    ) => {
        impl $trait for $service {
            $(type $stream = $stream_type;)*
            $(
                fn $method<'service, 'future>(
                    &'service self,
                    request: $input,
                ) -> futures::future::BoxFuture<'future, $output>
                where
                    'service: 'future,
                {
                    trait Handler: $trait {
                        async fn run(&self, request: $input) -> $output;
                        fn boxed(&self, request: $input) -> futures::future::BoxFuture<'_, $output>;
                    }
                    impl Handler for $service {
                        async fn run(&$self, $request: $input) -> $output $body

                        fn boxed(&self, request: $input) -> futures::future::BoxFuture<'_, $output> {
                            Box::pin(Handler::run(self, request))
                        }
                    }
                    Handler::boxed(self, request)
                }
            )*
        }
    };
}
